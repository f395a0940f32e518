"""The command line of `ironkv migrate`, which moves the data of a running Redis server to IronKV.

The Redis server is called the *source*. Normally the cluster replicates from it by itself
(`ironkv.modules.migration.node`), and the tool only starts, finishes or aborts that (`migration_steps`). If
the source does not allow replicas, the tool copies the keys itself (`scan_source`).

When a migration finishes, the tool makes the source reject writes, and the cluster records that it has taken
over. A cluster with that record refuses to start another migration.
"""

import argparse
import contextlib
import os
import secrets
import signal
import ssl
import threading
from collections.abc import Iterator
from typing import Final

from ironkv.admin.client.access import Access, Unreachable
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import Client, ErrorReply, info, maps
from ironkv.cli import arguments, output
from ironkv.cli.advice import with_connection
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.online import connection_options
from ironkv.cli.online.connection_options import access_from, add_options
from ironkv.modules.migration.cli import (
    comparison,
    migration_steps,
    redis_cluster,
    relays,
    scan_source,
    sentinel_source,
    source_replicas,
)
from ironkv.modules.migration.cli.import_target import client_for_import
from ironkv.modules.migration.cli.migration_lock import MigrationLocked, lock
from ironkv.modules.migration.cli.migration_steps import Fields
from ironkv.modules.migration.cli.sentinel_source import MigrationSource, SentinelSet, SentinelUrl
from ironkv.modules.migration.cli.source_fence import release
from ironkv.modules.migration.state.migration import format_address, parse_address
from ironkv.system.user_input import secret_in

PASSWORD: Final = "IRONKV_SOURCE_PASSWORD"
LEADER_S: Final = 30.0
"""Seconds for which each request waits for a leader."""

EPILOG = """\
examples:
  ironkv migrate -p 7000 redis://10.0.0.5:6379    # copy the data, and keep replicating new writes
  ironkv migrate -p 7000 redis+sentinel://10.0.0.5,10.0.0.6,10.0.0.7/mymaster
                                                  # the same, and follow the failovers of Sentinel
  ironkv migrate -p 7000 --finish                 # switch the writes over to the cluster

The IronKV cluster becomes a replica of the Redis server, the source, until you run --finish. The connection
options name a node of the IronKV cluster, which must be empty. For a Redis Cluster, SOURCE is any of its
nodes, and the IronKV cluster needs one shard for each primary."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = EPILOG
    parser.add_argument(
        "source", nargs="?", type=sentinel_source.source_url, metavar="SOURCE",
        help=f"the Redis server, as {connection_options.URL_FORM}, or its Sentinels, as "
        f"{sentinel_source.URL_FORM}. `rediss` uses TLS. The password of the Redis server can also be "
        f"given in the environment variable {PASSWORD}",
    )  # fmt: skip
    steps = parser.add_mutually_exclusive_group()
    steps.add_argument(
        "--finish",
        action="store_true",
        help="switch over: make the source refuse writes, and the IronKV cluster accept them",
    )
    steps.add_argument("--abort", action="store_true", help="stop replicating, and delete the copied keys")
    steps.add_argument(
        "--release-source",
        action="store_true",
        help="after a failed --finish, let the source accept writes again",
    )
    parser.add_argument(
        "--mode", choices=("replica", "scan"), default="replica",
        help="scan copies the keys one by one, for a managed service that refuses PSYNC (default: replica)",
    )  # fmt: skip
    sentinel_source.add_user_option(parser.add_argument)
    parser.add_argument(
        "--force", action="store_true",
        help="with --finish: switch even if the source cannot be made to refuse writes or a proxy relays to "
        "another source, and do not wait for Sentinels or search indexes. With --release-source: release the "
        "source even if the cluster already accepts writes or does not answer",
    )  # fmt: skip
    parser.add_argument(
        comparison.ACCEPT, action="store_true", dest="accepts_access",
        help="switch even if the cluster has other users, passwords or permissions than the source",
    )  # fmt: skip
    parser.add_argument(
        relays.IGNORE, action="store_true", dest="ignores_relays",
        help="go on even if a client claims to be a proxy with a --relay-to that does not fit this migration",
    )  # fmt: skip
    arguments.add_json(parser)
    add_options(parser)


def run(options: argparse.Namespace) -> int:
    """Begin, finish or abort a migration, as the options say. Raises Refused, OSError, ErrorReply."""
    with (
        interruptible_by_signals(),
        arguments.commentary(options),
        ClusterClient(access_from(options), patience_s=LEADER_S) as target,
    ):
        try:
            state = _run_step(target, options)
        except (ErrorReply, OSError) as error:
            if "NOAUTH" not in str(error):
                raise
            target.call("PING")  # raises the same error if it was the cluster's
            raise Refused(
                f"the source requires a password: set {PASSWORD}, or {sentinel_source.PASSWORD} for Sentinels"
            ) from error
    if options.json:
        output.as_json({"state": state})
    return 0


@contextlib.contextmanager
def interruptible_by_signals() -> Iterator[None]:
    """Let SIGHUP and SIGTERM act like Ctrl-C, so that a tool cleans up after a lost terminal, too."""
    numbers = [each for each in (signal.SIGHUP, signal.SIGTERM) if signal.getsignal(each) == signal.SIG_DFL]
    if threading.current_thread() is not threading.main_thread():
        numbers = []

    def interrupt(number: int, frame: object) -> None:
        signal.signal(number, signal.SIG_IGN)  # the terminal and the shell may both send SIGHUP
        raise KeyboardInterrupt

    for number in numbers:
        signal.signal(number, interrupt)
    try:
        yield
    finally:
        for number in numbers:
            signal.signal(number, signal.SIG_DFL)


def _run_step(target: ClusterClient, options: argparse.Namespace) -> str:
    """Do what the options ask for, and return the new state of the migration."""
    if options.release_source:
        _release(target, _named_source(options), force=options.force)
        return "released"
    if options.source is not None or options.mode == "scan" or not (options.abort or options.finish):
        _url(options)  # wrong usage shows before any connection
    if options.abort:
        migration_steps.abort(target, lambda status: _followed_source(options, status))
        return "aborted"
    if options.mode == "scan":
        _scan(target, options)
        return "finished"
    if options.finish:
        migration_steps.finish(
            target,
            lambda status: _followed_source(options, status),
            force=options.force,
            accepts_access=options.accepts_access,
            ignores_relays=options.ignores_relays,
        )
        return "finished"
    migration_steps.begin(target, _named_source(options), ignores_relays=options.ignores_relays)
    command = with_connection("`ironkv migrate --finish`", options).strip("`")
    output.line(f"The cluster now serves reads. To switch the writes over: {command}")
    return "following"


def _url(options: argparse.Namespace) -> connection_options.Url | SentinelUrl:
    """Return the URL of the source. Raises WrongUsage."""
    url: connection_options.Url | SentinelUrl | None = options.source
    if url is None:
        raise WrongUsage(f"name the source: {connection_options.URL_FORM}")
    if isinstance(url, SentinelUrl):
        if options.mode == "scan":
            raise WrongUsage("--mode scan cannot follow a failover: name the primary, not the Sentinels")
    elif url.database is not None:
        raise WrongUsage("the source must not name a database: all databases are migrated")
    return url


def _named_source(options: argparse.Namespace) -> MigrationSource:
    """Return the source on the command line. Sentinels are asked for its primary. Raises Refused, OSError."""
    url = _url(options)
    login = source_login(options, url.user, url.password, tls=url.tls)
    if not isinstance(url, SentinelUrl):
        return MigrationSource(login.for_node(url.host, url.port))
    sentinels = _sentinels(login, url.addresses, url.master_name, options.sentinel_user or "").with_others()
    primary = sentinels.primary()
    return MigrationSource(login.for_node(primary.host, primary.port), sentinels, primary.epoch)


def _followed_source(options: argparse.Namespace, status: Fields) -> MigrationSource:
    """Return the source that a shard follows. What the command line says goes before what the shard knows."""
    url: connection_options.Url | SentinelUrl | None = options.source
    if url is None:
        login = source_login(
            options, status.get("migration_user", ""), None, tls=status.get("migration_tls") == "1"
        )
    else:
        login = source_login(options, url.user, url.password, tls=url.tls)
    address = parse_address(status["migration_source"])
    if isinstance(url, connection_options.Url):
        address = url.host, url.port
    user = options.sentinel_user or status.get("migration_sentinel_user", "")
    sentinels = None
    if isinstance(url, SentinelUrl):
        sentinels = _sentinels(login, url.addresses, url.master_name, user).with_others()
    elif "migration_sentinels" in status:
        addresses = [parse_address(each) for each in status["migration_sentinels"].split(",")]
        sentinels = _sentinels(login, addresses, status["migration_master_name"], user)
    return MigrationSource(login.for_node(*address), sentinels)


def source_login(options: argparse.Namespace, user: str, password: str | None, *, tls: bool) -> Access:
    """Return the login for the servers of the source, without an address. Raises Refused, OSError."""
    context: ssl.SSLContext | None = None
    if tls:  # the source gets the same authorities and the same client certificate as the nodes
        given = connection_options.with_environment(options)
        given.tls = True
        context = connection_options.context_of(given)
    return Access(user=user, password=password or secret_in(os.environ, PASSWORD), context=context)


def _sentinels(data: Access, addresses: list[tuple[str, int]], master_name: str, user: str) -> SentinelSet:
    """Return the Sentinels at these addresses. They use the TLS of `data`, but never get its password."""
    password = secret_in(os.environ, sentinel_source.PASSWORD)
    login = Access(user=user, password=password, context=data.context)
    return SentinelSet([login.for_node(*address) for address in addresses], master_name)


def _scan(target: ClusterClient, options: argparse.Namespace) -> None:
    """Take over the data of a source that refuses PSYNC."""
    source = _named_source(options).server
    if migration_steps.has_several_shards(target):
        raise Refused("--mode scan needs a cluster without shards: add them after the migration")
    if info(target.call("INFO", "migration")).get("migration_state") != "none":
        raise Refused("a migration is already running: cancel it with --abort first")
    migration_steps.check_single_primary(source)
    with client_for_import(target.find_leader()) as cluster:
        fence = scan_source.take_over(
            source,
            cluster,
            at_once=options.finish,
            force=options.force,
            accepts_access=options.accepts_access,
            ignores_relays=options.ignores_relays,
        )
    address = f"{source.host}:{source.port}"
    migration_steps.explain_addresses(address, maps(target.call("RAFT", "MEMBERS")))
    fence.explain()


def _servers_of(source: MigrationSource) -> list[Access]:
    """Return the primaries of a source, and all replicas. Raises Unreachable."""
    servers = [
        source.server if "myself" in node.flags else node.access
        for node in redis_cluster.nodes([source.server])
    ]
    if len(servers) == 1:
        servers += source_replicas.replicas_of([source])
    return servers


def _release(target: ClusterClient, source: MigrationSource, *, force: bool) -> None:
    """Implement `--release-source`: let the source's primaries and replicas accept writes again.

    This also deletes the cluster's record that it has taken over from the source. With `force`, the record is
    deleted even if the source is unreachable. That is needed after a rehearsal with a test server that no
    longer exists, because the record would block the real migration forever.
    """
    failures: list[OSError] = []
    try:
        servers = _servers_of(source)
    except Unreachable as error:
        servers = []
        failures.append(error)
    owner = secrets.token_hex(8)
    with contextlib.ExitStack() as stack:
        clients: list[tuple[Access, Client]] = []
        for server in servers:
            try:
                client = stack.enter_context(server.connect())
                lock(client, owner)
                clients.append((server, client))
            except MigrationLocked:  # a switch that is under way relies on the pause and on all fences
                raise
            except OSError as error:
                failures.append(error)
        if clients or force:
            reached = [client for _, client in clients]
            stack.enter_context(migration_steps.without_switch(target, owner, reached, force=force))
        for server, client in clients:
            try:
                release(client)
                output.line(f"{format_address(server.host, server.port)} accepts writes again")
            except OSError as error:
                failures.append(error)
    for failure in failures:
        raise failure
