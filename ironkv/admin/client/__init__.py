"""Small blocking Redis client for `--join` and the tools.

A connection never repeats a command by itself, so a caller always knows whether a write may have been sent.
Read `connection` (requests and replies) first, then `access` (address, password and TLS). `leader` follows
the leader with commands that are safe to repeat, as often as `repeated` allows, and `shards` builds on it.
"""
