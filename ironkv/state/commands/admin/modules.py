"""MODULE LIST: reports the Redis modules whose commands IronKV has built in, such as JSON.

IronKV cannot load modules. It lists these because client libraries look for a module in MODULE LIST, HELLO or
INFO before they use its commands.
"""

from typing import Final

from ironkv.hooks.registry import MODULES
from ironkv.resp.replies import Reply
from ironkv.state.commands.containers import container
from ironkv.state.commands.table import Args, Route, command

REDIS_MODULES: Final = {
    name: version for module in reversed(MODULES) for name, version in module.redis_modules.items()
}
"""Name -> the version whose replies IronKV follows, as major * 10000 + minor * 100 + patch."""

container(
    "MODULE",
    """
LIST
    Return a list of loaded modules.
""",
)


@command("MODULE|LIST", 2, Route.LOCAL, "admin noscript")
def module_list(client: object, args: Args) -> Reply:
    return described_modules()


def described_modules() -> list[dict[bytes, Reply]]:
    """Return the modules as MODULE LIST and HELLO show them. A built-in module has no path."""
    return [
        {b"name": name.encode(), b"ver": version, b"path": b"", b"args": []}
        for name, version in REDIS_MODULES.items()
    ]
