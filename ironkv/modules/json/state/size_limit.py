"""Enforces `limits.max_json_document_bytes`, the maximum size of a JSON document.

Decoding JSON can take 50 times the size of the text in memory, in one call that cannot be interrupted. So the
text in a request is checked before it is decoded. The resulting document is checked again, because the stored
form can be longer: `1e15` becomes `1000000000000000.0`.

Only the leader checks the limit, before it logs a write (`state.types.write_limits`). So a key can hold a
larger document that was written under a higher limit. Clients may still change such a document, but may not
make it larger.
"""

from typing import Final

from ironkv.errors import LimitExceeded
from ironkv.modules.json.state.document import JsonDocument
from ironkv.state.types.values import Value
from ironkv.state.types.write_limits import WriteLimits

SETTING: Final = "limits.max_json_document_bytes"
SENT_PER_BYTE: Final = 2
"""Bytes that a request may send for each byte of a document which is above the limit already.

Clients write blanks and escapes. Without this margin, they could not even store such a document unchanged.
"""


def check_growth(present: Value | None, size: int, limits: WriteLimits, *, is_sent: bool = False) -> None:
    """Raise LimitExceeded if a client may not store `size` bytes of JSON in a key whose value is `present`.

    If `present` is a document that already exceeds the limit, `size` may be up to that document's size. With
    `is_sent`, it may be twice that size: `size` is then the length of the text in the request, which can have
    whitespace and escapes that the stored form does not have.
    """
    if size <= limits.json_document_bytes:
        return
    refusal = f"ERR a JSON document may have at most {limits.json_document_bytes} bytes ({SETTING})"
    if type(present) is not JsonDocument or present.size <= limits.json_document_bytes:
        raise LimitExceeded(refusal)
    if size > present.size * (SENT_PER_BYTE if is_sent else 1):
        raise LimitExceeded(f"{refusal}. This one has {present.size} bytes already, and may not grow")
