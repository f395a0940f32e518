"""Under `ulimit -d`, deleted data must give its addresses back."""

from __future__ import annotations

import subprocess
import sys

import pytest

PROGRAM = """
import resource
from ironkv.features.memory import machine_memory

resource.setrlimit(resource.RLIMIT_DATA, (512 << 20, 512 << 20))
machine_memory.spare_address_space()
before = machine_memory.below_limits()
bytes(8 << 20)  # once such a block is freed, glibc takes smaller ones from its heap
blocks = [bytes(1 << 20) for _ in range(100)]
del blocks[:-1]
print((before - machine_memory.below_limits()) >> 20)
"""


@pytest.mark.system
@pytest.mark.skipif(sys.platform != "linux", reason="needs RLIMIT_DATA")
def test_freed_blocks_no_longer_count_for_the_limit() -> None:
    assert int(subprocess.check_output([sys.executable, "-c", PROGRAM])) < 10
