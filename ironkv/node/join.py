"""Join: a node with an empty data directory asks a member of a running cluster to add it.

The node connects to that member's client port, and the member passes the request on to the leader. The node
identifies itself with the cluster secret (`features.cluster.joining`). If the node or the member has no
secret, the node instead logs in as the default user and sends RAFT ADD. The member may also demand that login
in addition to the secret.

The new data directory begins with the members and addresses from the reply. Once the log arrives, the
configuration in the log takes precedence.
"""

import logging
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from ironkv.admin.client.access import Access, Unreachable
from ironkv.admin.client.connection import Client, ErrorReply, InvalidReply, mapped, maps
from ironkv.admin.client.outcomes import Outcome, is_rejected_login, outcome_of
from ironkv.errors import FatalError, JoinRefused, LoginRejected
from ironkv.features.cluster.joining import NO_SECRET, is_second_voter, other_cluster
from ironkv.node.ports import cluster_secret
from ironkv.raft.configuration import Address, Configuration
from ironkv.replication.peers.identity import Identity
from ironkv.replication.peers.secret import join_proof
from ironkv.storage.directory import refuse_if_moved
from ironkv.system import tls
from ironkv.system.file_status import exists

if TYPE_CHECKING:
    from ironkv.config.settings import MemberSettings, Settings

log = logging.getLogger(__name__)

ANSWER_S: Final = 40.0
"""Timeout of a reply in seconds. It must be longer than a membership change may take."""
TIMEOUT_S: Final = 10.0
"""Seconds for which a silent member is retried. When all machines boot together, it may still be down."""
AGAIN_S: Final = 0.5


def first_configuration(settings: Settings) -> Configuration:
    """Return the members with which a new data directory begins.

    These are the nodes in the settings, unless `cluster.join` is set and the directory is new. In that case,
    this node first joins the cluster, and the members come from the reply. Raises FatalError or OSError.
    """
    cluster = settings.cluster
    if not cluster.enabled:
        return Configuration()
    if cluster.join and not exists(Path(settings.node.data_dir) / "identity"):
        refuse_if_moved(Path(settings.node.data_dir))
        return _join_with_retry(settings)
    return Configuration(frozenset(node.id for node in cluster.nodes))


def _join_with_retry(settings: Settings) -> Configuration:
    """Call `join`, and retry while that may help. Raises FatalError or OSError.

    There is no time limit while the member answers, because on slow disks an election or a change of the
    members can take any time.
    """
    until = time.monotonic() + TIMEOUT_S
    last_error = ""
    while True:
        try:
            return join(settings)
        except OSError as error:
            if isinstance(error.__cause__, ErrorReply):
                until = time.monotonic() + TIMEOUT_S
            elif time.monotonic() > until:
                raise
            if str(error) != last_error:
                last_error = str(error)
                log.warning("%s; trying again", last_error)
        time.sleep(AGAIN_S)


def join(settings: Settings) -> Configuration:
    """Have this node added as a learner, and return the members.

    Raises OSError if a retry may succeed, LoginRejected for a wrong secret or password, and else JoinRefused.
    """
    me = next(node for node in settings.cluster.nodes if node.id == settings.node.id)
    secret = cluster_secret(settings.cluster)
    try:
        # The cluster would otherwise get a member that can never connect to it.
        rejection = tls.peer_rejection(settings.tls.files, me.id, me.host) if settings.tls.cluster else None
        if rejection is not None and rejection.is_certain:
            raise FatalError(rejection.text)
        members = _join_with_secret(settings, me, secret) if secret else None
        if members is None:
            members = _join_with_password(settings, me)
    except (OSError, ErrorReply, InvalidReply, tls.TlsError, KeyError, FatalError) as error:
        message = f"--join {settings.cluster.join}: {error}"
        if is_rejected_login(error):
            raise LoginRejected(message) from error
        # A join is safe to repeat. A reply that is not RESP comes from a wrong address, and would recur.
        if outcome_of(error) is Outcome.FINAL or isinstance(error, InvalidReply):
            raise JoinRefused(message) from error
        raise OSError(message) from error
    log.info("%s has joined the cluster through %s", me.id, settings.cluster.join)
    return parse_members(members)


def _join_with_secret(settings: Settings, me: MemberSettings, secret: bytes) -> list[dict[str, Any]] | None:
    """Send RAFT JOIN, and return the members. Return None if the member cannot check the secret."""
    with _access(settings).connect(timeout=ANSWER_S) as client:
        try:
            return _prove_secret(client, settings, me, secret)
        except ErrorReply as error:
            if str(error).startswith(NO_SECRET):
                return None
            if error.code != "NOAUTH":
                raise
    reason = "The cluster has stored no password, so all nodes need the same server.requirepass"
    with _logged_in(settings, reason) as client:
        return _prove_secret(client, settings, me, secret)


def _prove_secret(
    client: Client, settings: Settings, me: MemberSettings, secret: bytes
) -> list[dict[str, Any]]:
    """Send RAFT CHALLENGE and RAFT JOIN, and return the members."""
    cluster = settings.cluster
    kind = "STANDBY" if cluster.standby else "LEARNER"
    request = [str(each).encode() for each in (cluster.name, me.id, me.host, me.port, me.cluster_port, kind)]
    # During a rotation, the member may know only the previous secret.
    identity = Identity(cluster.name, me.id, secret=secret, previous_secret=cluster.previous_secret_bytes)
    known = identity.secrets_to_prove()
    challenge = client.call("RAFT", "CHALLENGE")
    if not isinstance(challenge, bytes):
        raise InvalidReply("the reply to RAFT CHALLENGE is not a string")
    return maps(client.call("RAFT", "JOIN", *request, join_proof(known, challenge, request)))


def _join_with_password(settings: Settings, me: MemberSettings) -> list[dict[str, Any]]:
    """Log in as the default user, send RAFT ADD, and return the members."""
    reason = (
        "That user must also be allowed to run RAFT, because this node or the member has no cluster.secret"
    )
    with _logged_in(settings, reason) as client:
        return _add(client, settings, me)


@contextmanager
def _logged_in(settings: Settings, reason: str) -> Iterator[Client]:
    """Yield a connection of the default user. If the member rejects that user, raise LoginRejected.

    `reason` is a sentence for that error, which tells why the node had to log in.
    """
    try:
        with _log_in(settings) as client:
            yield client
    except (Unreachable, ErrorReply) as error:
        if not is_rejected_login(error):
            raise
        raise LoginRejected(
            f"{str(error).rstrip('.')}. Set server.requirepass to the current password of the user "
            f"`default`. {reason}"
        ) from error


def _add(client: Client, settings: Settings, me: MemberSettings) -> list[dict[str, Any]]:
    """Send RAFT ADD after the checks that RAFT JOIN makes by itself, and return the members."""
    status = mapped(client.call("RAFT", "STATUS"))
    if status["cluster"] != settings.cluster.name:
        raise FatalError(other_cluster(status["cluster"], settings.cluster.name))
    members = maps(client.call("RAFT", "MEMBERS"))
    announced = me.announce_host or me.host, me.announce_port or me.port
    check_duplicate_id(me.id, {(me.host, me.port), announced}, members)
    address = Address(me.host, me.port, me.cluster_port)
    standby = ["STANDBY"] if settings.cluster.standby else []
    try:
        client.call("RAFT", "ADD", me.id, *address, *standby)
    except ErrorReply as error:
        is_returning = is_second_voter(me.id, address, parse_members(members), status["last_index"])
        if not (error.code == "CLUSTERDOWN" and is_returning):
            raise
    return maps(client.call("RAFT", "MEMBERS"))


def check_duplicate_id(me: str, mine: set[tuple[str, int]], members: list[dict[str, Any]]) -> None:
    """Raise FatalError if another running member has this node's id, as after copying a settings file.

    `mine` has the (host, client port) pairs under which this node may be listed, and `members` is the reply
    to RAFT MEMBERS. Without this check, RAFT ADD would give the running member's id a new address, and the
    other nodes would no longer connect to that member.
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


def _log_in(settings: Settings) -> Client:
    """Connect to the member as the default user. During a rotation it may know only the previous password."""
    access = replace(_access(settings), password=settings.server.requirepass or None)
    try:
        return access.connect(timeout=ANSWER_S)
    except Unreachable as error:
        previous = settings.server.passwords[1:]
        if error.login_reply is None or not previous:
            raise
    return replace(access, password=previous[0]).connect(timeout=ANSWER_S)


def _access(settings: Settings) -> Access:
    """Return how to connect to the member that `cluster.join` names.

    The member is assumed to use TLS if this node's own client port does.
    """
    host, _, port = settings.cluster.join.rpartition(":")
    encrypted = settings.tls.port == settings.server.port
    context = tls.client_context(settings.tls.files) if encrypted else None
    return Access(host.strip("[]"), int(port), context=context)
