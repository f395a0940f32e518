"""JSON documents and the JSON.* commands of RedisJSON. Read DESIGN.md, then `state` and `commands`."""

from ironkv.hooks.module import Module

MODULE = Module(
    __name__,
    value_types=["state.json_type:JsonType"],
    commands=[
        "commands.arrays",
        "commands.reads",
        "commands.scalars",
        "commands.writes",
        "commands.estimates",
    ],
    redis_modules={"ReJSON": 80405},
    redis_libraries=["rejson", "redisjson", "json"],
    interruptible={"commands": True, "state": True},
    parts=["node:JsonPart"],
)
