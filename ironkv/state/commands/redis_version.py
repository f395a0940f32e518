"""The version of Redis that clients and scripts see."""

from typing import Final

REDIS_VERSION: Final = "8.4.0"
"""Version that HELLO and INFO report: the highest one whose common commands are all there.

Libraries use newer commands by it: from 8.4 on, StackExchange.Redis has its locks in SET with IFEQ. 8.6 needs
XADD with IDMP. `tests/state/commands/test_reported_version.py` holds what each version needs.
"""
