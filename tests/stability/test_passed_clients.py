"""This version continues a client that a proxy of an earlier version has passed, and the other way round.

`recordings/passed-client-FORMAT.msgpack` has a client in which every struct occurs. If a test fails, a field
was renamed, removed or given another type, which needs a new format (`ironkv.proxy.client.passed_client`).
"""

from pathlib import Path
from typing import Any

import msgpack

from ironkv.message_pack import pack_fast
from ironkv.proxy.client.passed_client import FORMAT, decode_client

RECORDING = Path(__file__).parent / "recordings" / f"passed-client-{FORMAT}.msgpack"


def _is_within(recorded: Any, written: Any) -> bool:
    if isinstance(recorded, dict):
        return all(key in written and _is_within(value, written[key]) for key, value in recorded.items())
    return bool(recorded == written)


def test_every_recorded_field_is_read_and_written() -> None:
    recorded = RECORDING.read_bytes()
    written = pack_fast(decode_client(recorded))
    assert _is_within(*(msgpack.unpackb(each, strict_map_key=False) for each in (recorded, written)))


def test_the_fields_have_kept_their_meaning() -> None:
    passed = decode_client(RECORDING.read_bytes())
    assert passed.state.logins() == [[b"AUTH", b"shop", b"secret"], [b"AUTH", b"default", b""]]
    restoring = [b" ".join(each) for each in passed.state.requests([], is_bound=True)]
    assert restoring.pop(3).startswith(b"IRONKV WATCHED-SINCE 1 ")
    assert restoring == [
        b"HELLO 3 SETNAME till", b"SELECT 2", b"WATCH k", b"CLIENT TRACKING ON BCAST PREFIX p", b"MULTI",
        b"INCR n",
    ]  # fmt: skip
    (feed,) = passed.feeds.values()
    assert feed.names == [(b"p", b"news*")]
    assert feed.progress.log_index > 0
    assert (passed.requests, passed.unparsed) == ([[b"EXEC"]], b"*1\r\n$4\r\nPI")


def test_a_field_of_a_later_version_is_ignored() -> None:
    fields = msgpack.unpackb(RECORDING.read_bytes(), strict_map_key=False)
    fields["later"] = fields["state"]["later"] = 1
    assert decode_client(msgpack.packb(fields)) == decode_client(RECORDING.read_bytes())
