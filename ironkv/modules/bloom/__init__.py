"""Bloom filters and the BF.* commands of RedisBloom. Read DESIGN.md, then `state` and `commands`."""

from ironkv.hooks.module import Module

MODULE = Module(
    __name__,
    value_types=["state.bloom_type:BloomType"],
    commands=["commands.reads", "commands.writes"],
    redis_modules={"bf": 80800},
    redis_libraries=["redisbloom"],
    interruptible={"commands": True, "state": True},
)
