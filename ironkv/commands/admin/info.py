"""INFO, ROLE and TIME: the state of this node."""

from __future__ import annotations

from typing import Final

from ironkv.commands.admin import info_sections
from ironkv.commands.client.connection import leads
from ironkv.commands.session import Session
from ironkv.commands.table import Args, Route, command
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import Reply, Verbatim

EVERY: Final = frozenset(info_sections.SECTIONS)
DEFAULT: Final = EVERY - info_sections.LONG
_GROUPS: Final = {
    "default": DEFAULT,
    "all": EVERY,
    "everything": EVERY,
    "module_list": frozenset({"modules"}),
}


@command("INFO", -1, Route.LOCAL, "loading stale @dangerous +describes_node +harmless +text_reply")
def info(session: Session, args: Args) -> Reply:
    """Return some or all sections: INFO [section [section ...]].

    `default`, `all` and `everything` name groups of sections. Unknown names are ignored.
    """
    wanted: set[str] = set()
    for arg in args[1:]:
        name = decode_text(arg).lower()
        wanted |= _GROUPS.get(name, {name})
    return Verbatim(info_sections.written(wanted if len(args) > 1 else set(DEFAULT), session.node))


@command("ROLE", 1, Route.LOCAL, "noscript loading stale fast @admin @dangerous +harmless")
def role(session: Session, args: Args) -> Reply:
    """Return a leader's followers, or a follower's leader. Offsets are indices of log entries."""
    node = session.node
    raft = node.raft_view()
    if leads(node):
        online = [member for member in info_sections.replicas(node) if member["online"]]
        followers = [
            [_bulk(member["host"]), _bulk(member["port"]), _bulk(member["match"] or 0)] for member in online
        ]
        return [b"master", raft["last_index"], followers]
    host, port, up = info_sections.master_link(node)
    return [b"slave", _bulk(host), port, b"connected" if up else b"connect", raft["applied"]]


def _bulk(value: object) -> bytes:
    return str(value).encode()


@command("TIME", 1, Route.LOCAL, "loading stale fast +any_node +harmless")
def time(session: Session, args: Args) -> Reply:
    """Return the Unix time in seconds, and the microseconds of the current second."""
    seconds, microseconds = divmod(session.node.clock_us(), 1_000_000)
    return [b"%d" % seconds, b"%d" % microseconds]
