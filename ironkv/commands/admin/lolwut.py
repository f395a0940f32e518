"""LOLWUT: the version. Redis also draws a different picture in each release."""

from __future__ import annotations

from ironkv.commands.arguments import integer
from ironkv.commands.client.connection import REDIS_VERSION
from ironkv.commands.session import Session
from ironkv.commands.table import Args, Route, command
from ironkv.resp.replies import Reply, Verbatim


@command("LOLWUT", -1, Route.LOCAL, "readonly fast +text_reply")
def lolwut(session: Session, args: Args) -> Reply:
    """Return the version: LOLWUT [VERSION version]."""
    if len(args) > 2 and args[1].upper() == b"VERSION":
        integer(args[2])  # checked as in Redis, then ignored
    return Verbatim(f"IronKV ver. {session.node.version}, as Redis ver. {REDIS_VERSION}\n".encode())
