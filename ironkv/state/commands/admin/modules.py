"""MODULE: always an empty list, because IronKV cannot load modules."""

from __future__ import annotations

from ironkv.resp.replies import Reply
from ironkv.state.commands.containers import container
from ironkv.state.commands.table import Args, Route, command

container(
    "MODULE",
    """
LIST
    Return a list of loaded modules.
""",
)


@command("MODULE|LIST", 2, Route.LOCAL, "admin noscript")
def module_list(client: object, args: Args) -> Reply:
    """Return an empty list."""
    return []
