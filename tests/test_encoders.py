"""Encoders and decoders in C raise MemoryError when memory runs out, and do not abort the process."""

import subprocess
import sys

import pytest

PROGRAM = """
import resource
from pathlib import Path

from ironkv import message_pack
from ironkv.web.json_api import json_response
from ironkv.replication.peers import wire
from ironkv.resp.doubles import format_floats
from ironkv.state.machine import entry_codec
from ironkv.state.types.values import unshared

large = [bytes(32 << 20)]
packed = message_pack.pack(large)
doubles = [1 / 7] * 2_000_000
calls = [
    lambda: message_pack.pack(large),
    lambda: message_pack.pack_fast(large),
    lambda: message_pack.unpack(packed),
    lambda: message_pack.unpack_trusted(packed),
    lambda: message_pack.unpacker_of(list[bytes])(packed),
    lambda: entry_codec.encode(1, [large]),
    lambda: wire.raft_messages([large], 0, 0),
    lambda: unshared(large),
    lambda: format_floats(doubles),
    lambda: json_response(large),
]
used_kb = int(Path("/proc/self/status").read_text().partition("VmData:")[2].split()[0])
limit = (used_kb << 10) + (4 << 20)
resource.setrlimit(resource.RLIMIT_DATA, (limit, limit))
for number, call in enumerate(calls):
    try:
        call()
    except MemoryError:
        continue
    raise AssertionError(f"call {number} has had enough memory")
"""


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc and RLIMIT_DATA")
def test_lack_of_memory_raises_an_error() -> None:
    command = [sys.executable, "-X", "faulthandler", "-c", PROGRAM]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
