"""The state that belongs to a process and not to a node. Each test begins without that of earlier tests.

`test_isolation.py` fails if the package gets further state of this kind.
"""

from ironkv.state.commands.admin.process_memory import process_memory
from ironkv.state.commands.table import every
from ironkv.state.tables import encoding_limits
from ironkv.state.types import stream_blocks
from ironkv.state.types.recent import forget_recent

KNOWN = {
    "interruption._marked": "filled at import",
    "interruption._readers": "filled at import",
    "state.commands.admin.process_memory.process_memory": "reset",
    "state.commands.exact_forms.EXACT_FORMS": "filled at import",
    "state.commands.scripting.effects.REDIS_FORMS": "filled at import",
    "state.commands.table.RETIRED": "filled at import",
    "state.commands.table.TABLE": "filled at import; the counters in its rows are reset",
    "state.commands.table.UNSUPPORTED": "filled at import",
    "state.tables.encoding_limits.active": "reset",
    "state.types.recent.clearers": "filled at import",
    "state.types.stream_blocks._word_sizes": "reset",
    "system.tls._sessions": "has only the open connections",
}
"""The variables of modules that may change, and why no test sees what an earlier test has done to them."""
_NEW_PROCESS_MEMORY = dict(vars(type(process_memory)()))
"""Attributes of `process_memory` in a new process. Its constructor probes the allocators, which is slow."""


def reset() -> None:
    """Return to the state of a new process."""
    for command in every():
        command.usage.clear()  # the counters are in the row, so that a request needs no lookup
    vars(process_memory).clear()
    vars(process_memory).update(_NEW_PROCESS_MEMORY)
    encoding_limits.active = encoding_limits.DEFAULT
    stream_blocks._word_sizes.clear()
    forget_recent()
