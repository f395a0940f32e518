"""The limit on the size of a document: `limits.max_json_document_bytes`.

Decoding takes up to 50 times the memory of a text, in one call that nothing can interrupt. So the text of a
request is checked before it is decoded, and the resulting document once more, because its canonical form may
be longer: `1e15` becomes 18 bytes.

Only the leader checks, on a draft (`state.types.write_limits`). So a key may hold a larger document, from an
older version or from a time with a higher setting. That document may change, but it may not grow.
"""

from __future__ import annotations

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
    """Raise LimitExceeded if a client may not store so many bytes of JSON at a key that holds `present`.

    With `is_sent`, the size is that of text in the request, which is not decoded yet.
    """
    if size <= limits.json_document_bytes:
        return
    refusal = f"ERR a JSON document may have at most {limits.json_document_bytes} bytes ({SETTING})"
    if type(present) is not JsonDocument or present.size <= limits.json_document_bytes:
        raise LimitExceeded(refusal)
    if size > present.size * (SENT_PER_BYTE if is_sent else 1):
        raise LimitExceeded(f"{refusal}. This one has {present.size} bytes already, and may not grow")
