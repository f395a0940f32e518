"""Imports every module that defines commands, so that the command table is complete.

It also builds `WRITE_HANDLERS`, in which the state machine looks up the handler for each command of a log
entry.
"""

from typing import Final

from ironkv.hooks.registry import provided
from ironkv.state.commands import (  # noqa: F401
    blocking,
    command_info,
    echo,
    hash_fields,
    hashes,
    local,
    transactions,
)
from ironkv.state.commands.acl import acl  # noqa: F401
from ironkv.state.commands.admin import (
    encoding_limits,  # noqa: F401
    memory,  # noqa: F401
    modules,  # noqa: F401
    shared_config,  # noqa: F401
)
from ironkv.state.commands.geo import geo, geo_search  # noqa: F401
from ironkv.state.commands.keys import dump_restore, expire, keys, object_info, scan, sort  # noqa: F401
from ironkv.state.commands.lists import list_elements, lists  # noqa: F401
from ironkv.state.commands.scripting import eval, fcall, function_libraries, refused_scripts  # noqa: F401
from ironkv.state.commands.scripting.effects import EFFECTS, apply_effects
from ironkv.state.commands.sets import set_operations, sets  # noqa: F401
from ironkv.state.commands.sorted_sets import set_operations as sorted_set_operations  # noqa: F401
from ironkv.state.commands.streams import (
    stream_claims,  # noqa: F401
    stream_groups,  # noqa: F401
    stream_info,  # noqa: F401
    stream_reads,  # noqa: F401
    streams,  # noqa: F401
)
from ironkv.state.commands.strings import (  # noqa: F401
    bitfields,
    bitmaps,
    hyperloglog,
    increments,
    increx,
    lcs,
    pfdebug,
    strings,
)
from ironkv.state.commands.table import TABLE, Handler, Route

provided(lambda module: module.commands)

# These add to the commands above, also to those of the modules.
from ironkv.state.commands import missing_keys  # noqa: E402, F401
from ironkv.state.commands.costs import allocations, plain_forms, size_hints  # noqa: E402, F401

WRITE_HANDLERS: Final[dict[bytes, Handler]] = {
    name: command.handler
    for name, command in TABLE.items()
    if command.route is Route.WRITE and not command.subcommands and not command.runs_on_leader
} | {EFFECTS: apply_effects}
