"""Join: a node with an empty data directory asks a member of a running cluster to add it.

The node connects to that member as a client, and the member passes the request on to the leader. The new data
directory begins with the members and addresses from the reply. Once the log arrives, the configuration in the
log takes precedence.
"""

from __future__ import annotations

import logging
import time
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from ironkv.admin.client.access import Access, Unreachable
from ironkv.admin.client.connection import Client, ErrorReply, InvalidReply, mapped, maps
from ironkv.admin.client.outcomes import Outcome, outcome_of
from ironkv.errors import FatalError
from ironkv.raft.configuration import Address, Configuration
from ironkv.storage.directory import refuse_if_moved
from ironkv.system import tls

if TYPE_CHECKING:
    from ironkv.config.settings import Settings

log = logging.getLogger(__name__)

ANSWER_S: Final = 40.0
"""Timeout of a reply in seconds. It must be longer than a membership change may take."""
TIMEOUT_S: Final = 10.0
"""Maximum seconds of retries while the member is down or has no leader, as after a common start."""
AGAIN_S: Final = 0.5


def first_configuration(settings: Settings) -> Configuration:
    """Return the members with which a new data directory begins. Raises FatalError or OSError."""
    cluster = settings.cluster
    if not cluster.enabled:
        return Configuration()
    if cluster.join and not (Path(settings.node.data_dir) / "identity").exists():
        refuse_if_moved(Path(settings.node.data_dir))
        return _join_with_retry(settings)
    return Configuration(frozenset(node.id for node in cluster.nodes))


def _join_with_retry(settings: Settings) -> Configuration:
    """Call `join`, and retry for `TIMEOUT_S` while that may help. Raises FatalError or OSError."""
    until = time.monotonic() + TIMEOUT_S
    last_error = ""
    while True:
        try:
            return join(settings)
        except OSError as error:
            if time.monotonic() > until:
                raise
            if str(error) != last_error:
                last_error = str(error)
                log.warning("%s; trying again", last_error)
        time.sleep(AGAIN_S)


def join(settings: Settings) -> Configuration:
    """Have this node added as a learner. Raises OSError if a retry may succeed, else FatalError."""
    me = next(node for node in settings.cluster.nodes if node.id == settings.node.id)
    try:
        # The cluster would otherwise get a member that can never connect to it.
        rejection = tls.peer_rejection(settings.tls.files, me.id, me.host) if settings.tls.cluster else None
        if rejection is not None and rejection.is_certain:
            raise FatalError(rejection.text)
        with _connect(settings) as client:
            name = mapped(client.call("RAFT", "STATUS"))["cluster"]
            if name != settings.cluster.name:
                raise FatalError(
                    f"that node belongs to cluster {name!r}, this one to {settings.cluster.name!r}: check "
                    "cluster.name and cluster.join"
                )
            announced = me.announce_host or me.host, me.announce_port or me.port
            check_duplicate_id(me.id, {(me.host, me.port), announced}, maps(client.call("RAFT", "MEMBERS")))
            address = Address(me.host, me.port, me.cluster_port)
            standby = ["STANDBY"] if settings.cluster.standby else []
            try:
                client.call("RAFT", "ADD", me.id, *address, *standby)
            except ErrorReply as error:
                if error.code != "CLUSTERDOWN" or not _is_needed(client, me.id, address):
                    raise
            members = maps(client.call("RAFT", "MEMBERS"))
    except (OSError, ErrorReply, InvalidReply, tls.TlsError, KeyError, FatalError) as error:
        message = f"--join {settings.cluster.join}: {error}"
        # RAFT ADD is safe to repeat. A reply that is not RESP comes from a wrong address, and would recur.
        if outcome_of(error) is Outcome.FINAL or isinstance(error, InvalidReply):
            raise FatalError(message) from error
        raise OSError(message) from error
    log.info("%s has joined the cluster through %s", me.id, settings.cluster.join)
    return parse_members(members)


def _is_needed(client: Client, me: str, address: Address) -> bool:
    """Return whether this node is one of only two voters, at this address, and so has lost its disk.

    It need not be added then, and could not be: the other voter cannot lead until this one has started.
    """
    if not mapped(client.call("RAFT", "STATUS"))["last_index"]:  # the other node has no data either
        return False
    members = parse_members(maps(client.call("RAFT", "MEMBERS")))
    return len(members.voters) == 2 and me in members.voters and (me, address) in members.addresses


def check_duplicate_id(me: str, mine: set[tuple[str, int]], members: list[dict[str, Any]]) -> None:
    """Raise FatalError if a member with this id is online at an address that is not in `mine`.

    This node would take that member's place, and the other nodes would no longer connect to it.
    """
    for each in members:
        host = each["host"]
        port = each["port"]
        if each["id"] == me and each["online"] and (host, port) not in mine:
            raise FatalError(f"{me} is already a member and runs at {host}:{port}: give this node another id")


def parse_members(members: list[dict[str, Any]]) -> Configuration:
    """Return the configuration that a reply to RAFT MEMBERS describes."""
    addresses = {each["id"]: Address(each["host"], each["port"], each["cluster_port"]) for each in members}
    voters = frozenset(each["id"] for each in members if each["vote"] in ("voter", "leaving"))
    return Configuration(voters).located(addresses)


def _connect(settings: Settings) -> Client:
    """Connect to the member. During a rotation it may know only the previous password."""
    access = _access(settings)
    try:
        return access.connect(timeout=ANSWER_S)
    except Unreachable as error:
        previous = settings.server.passwords[1:]
        if error.login_reply is None or not previous:
            raise
    return replace(access, password=previous[0]).connect(timeout=ANSWER_S)


def _access(settings: Settings) -> Access:
    """Return the address and login of the member to ask.

    It is assumed to use TLS if this node's own client port does.
    """
    host, _, port = settings.cluster.join.rpartition(":")
    encrypted = settings.tls.port == settings.server.port
    context = tls.client_context(settings.tls.files) if encrypted else None
    password = settings.server.requirepass or None
    return Access(host.strip("[]"), int(port), password=password, context=context)
