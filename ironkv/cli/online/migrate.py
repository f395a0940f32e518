"""`ironkv migrate`: takes over the data of a running Redis server.

The cluster does the work (`ironkv.features.migration`). This tool starts it, shows the progress, and makes
the switch:

1. The source delays all writes (CLIENT PAUSE).
2. The cluster receives the rest of the stream.
3. The source refuses all writes (`min-replicas-to-write`), so two servers never accept writes.
4. The cluster stops following, and accepts writes.

A step that fails before the last one is undone.
"""

from __future__ import annotations

import argparse
import os
import time
from collections.abc import Mapping
from typing import Final
from urllib.parse import quote

from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import Client, info, maps
from ironkv.cli import arguments, output
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.online import connection, migrate_shards, redis_cluster, scan_source
from ironkv.cli.online.connection import access, add_options
from ironkv.cli.online.import_target import client_for_import
from ironkv.cli.online.source_fence import CATCH_UP_S, NEAR_BYTES, SourceFence, offset_of, raised, release

PASSWORD: Final = "IRONKV_SOURCE_PASSWORD"
LEADER_S: Final = 30.0
SHOW_EVERY_S: Final = 2.0

EPILOG = """\
examples:
  ironkv migrate -p 7000 redis://10.0.0.5:6379    # copy the data, and keep following the source
  ironkv migrate -p 7000 --finish                 # move the writes to the cluster

The connection options name a node of the IronKV cluster, which must be empty. For a Redis Cluster, SOURCE is
any of its nodes, and the IronKV cluster needs one shard for each primary."""

Status = Mapping[str, str]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = EPILOG
    parser.add_argument(
        "source", nargs="?", type=connection.url, metavar="SOURCE",
        help=f"the Redis server, as {connection.URL_FORM} or rediss://...; {PASSWORD} may hold the password",
    )  # fmt: skip
    steps = parser.add_mutually_exclusive_group()
    steps.add_argument(
        "--finish", action="store_true", help="stop writes at the source, and make this cluster writable"
    )
    steps.add_argument("--abort", action="store_true", help="delete what has arrived, and stop following")
    steps.add_argument(
        "--release-source", action="store_true", help="let the source accept writes again after --finish"
    )
    parser.add_argument(
        "--mode", choices=("replica", "scan"), default="replica",
        help="scan copies the keys one by one, for a managed service that refuses PSYNC (default: replica)",
    )  # fmt: skip
    parser.add_argument(
        "--force", action="store_true", help="with --finish: continue if the source cannot refuse writes"
    )
    arguments.add_json(parser)
    add_options(parser)


def run(options: argparse.Namespace) -> int:
    """Run the step that the options name. Raises Refused, OSError, ErrorReply."""
    with arguments.commentary(options), ClusterClient(access(options), patience_s=LEADER_S) as target:
        state = _run_step(target, options)
    if options.json:
        output.as_json({"state": state})
    return 0


def _run_step(target: ClusterClient, options: argparse.Namespace) -> str:
    """Run the step, and return the state in which it leaves the migration."""
    if options.release_source:
        _release(_source(options))
        return "released"
    if options.source is not None or options.mode == "scan" or not (options.abort or options.finish):
        _source(options)  # wrong usage shows before any connection
    if int(info(target.call("INFO", "cluster")).get("shard_count", 1)) > 1:
        return _run_for_shards(target, options)
    if options.abort:
        _abort(target)
        return "aborted"
    if options.mode == "scan":
        _scan(target, options)
    elif options.finish:
        _finish(target, options)
    else:
        _begin(target, options)
        return "following"
    return "finished"


def _run_for_shards(target: ClusterClient, options: argparse.Namespace) -> str:
    way = target.find_leader()
    if options.abort:
        migrate_shards.abort(way)
        return "aborted"
    if options.mode == "scan":
        raise Refused("--mode scan needs a cluster without shards: add them after the migration")
    if options.finish:
        migrate_shards.finish(way, lambda status: _source(options, status), force=options.force)
        return "finished"
    source = _source(options)
    _prepare(target, source)
    migrate_shards.begin(way, source, _progress)
    _explain_finish(options)
    return "following"


# -- source and cluster


def _source(options: argparse.Namespace, status: Status | None = None) -> Access:
    """Return access to the source: as given, or as the cluster knows it. Raises Refused, OSError."""
    url: connection.Url | None = options.source
    if url is None and status is not None:
        user = status.get("migration_user", "")
        tls = status.get("migration_tls") == "1"
        url = connection.url(f"redis{'s' * tls}://{quote(user)}@{status['migration_source']}")
    if url is None:
        raise WrongUsage(f"name the source: {connection.URL_FORM}")
    if url.database is not None:
        raise WrongUsage("the source must not name a database: all databases are taken over")
    context = connection.tls_context(getattr(options, "cacert", None)) if url.tls else None
    return Access(url.host, url.port, url.user, url.password or os.environ.get(PASSWORD), context)


def _status(target: ClusterClient) -> Status:
    return info(target.call("INFO", "migration"))


# -- begin


def _check_source(source: Access) -> None:
    """Raise Refused if the source has only a part of the keys."""
    with source.connect() as client:
        is_cluster = info(client.call("INFO")).get("cluster_enabled") == "1"
        primaries = int(info(client.call("CLUSTER", "INFO"))["cluster_size"]) if is_cluster else 1
    if primaries != 1:
        raise migrate_shards.wrong_count(primaries, 1)


def _prepare(target: ClusterClient, source: Access) -> Status:
    """Return INFO of a source that can be followed. Raises OSError."""
    with source.connect() as client:
        fields = info(client.call("INFO"))
    if "ironkv_version" in fields:
        raise OSError("the source is an IronKV node: ironkv backup copies its data")
    if source.password is not None and info(target.call("INFO", "host")).get("host_cluster_secret") == "none":
        output.line("without cluster.secret, the journals will hold the source's password as it is")
    return fields


def _begin(target: ClusterClient, options: argparse.Namespace) -> None:
    """Start the migration, and show it until the cluster follows the source."""
    source = _source(options)
    fields = _prepare(target, source)
    _check_source(source)
    target.call("IRONKV", "FOLLOW", *migrate_shards.follow_words(source))
    output.line(f"taking over {_product(fields)} at {source.host}:{source.port}")
    shown_at = 0.0
    while True:
        status = _status(target)
        state = status.get("migration_state")
        if state == "none":
            raise OSError("the migration was ended")
        if state == "stopped":
            raise OSError(f"the migration has stopped: {status['migration_error']}. See --abort")
        if state == "following" and status.get("migration_link") == "up":
            break
        if time.monotonic() - shown_at >= SHOW_EVERY_S:
            shown_at = time.monotonic()
            output.line(_progress(status))
        time.sleep(0.1)
    output.line(f"{int(status['migration_keys']):,} keys are here, and the cluster follows the source.")
    _explain_finish(options)


def _explain_finish(options: argparse.Namespace) -> None:
    given = vars(options)
    address = "".join(f" --{name} {given[name]}" for name in ("host", "port") if name in given)
    output.line(f"Reads work here. To move the writes: ironkv migrate{address} --finish")


def _product(fields: Status) -> str:
    """Return name and version of the source."""
    if "valkey_version" in fields:
        return f"Valkey {fields['valkey_version']}"
    return f"Redis {fields.get('redis_version', '')}"


def summary(status: Status) -> str:
    """Describe a migration for the cluster's status, from the leader's INFO; empty without one."""
    state = status.get("migration_state", "none")
    source = status.get("migration_source")
    if state == "none":
        return ""
    if state == "stopped":
        return f"the migration from {source} has stopped: {status.get('migration_error')}"
    if state == "following" and status.get("migration_link") == "up":
        return f"following Redis at {source}, {status.get('migration_lag_seconds')} s behind"
    return f"taking over Redis at {source}: {_progress(status)}"


def _progress(status: Status) -> str:
    if trouble := status.get("migration_trouble"):
        return f"no connection to the source: {trouble}"
    if status.get("migration_bytes", "0") == "0":
        return "waiting until the source sends its keys"
    keys = int(status["migration_keys"])
    total = int(status.get("migration_total_keys", 0))
    of = f" of {total:,}" if total else ""
    size = output.size(int(status.get("migration_bytes", 0)))
    rate = int(status.get("migration_keys_per_second", 0))
    left = int(status.get("migration_seconds_left", -1))
    return f"{keys:,}{of} keys, {size}, {rate:,} keys/s" + (f", {left} s left" if left >= 0 else "")


def _scan(target: ClusterClient, options: argparse.Namespace) -> None:
    """Take over the data of a source that refuses PSYNC."""
    source = _source(options)
    if _status(target).get("migration_state") != "none":
        raise OSError("the cluster follows a server already: see --abort")
    _check_source(source)
    cluster = client_for_import(target.find_leader())
    try:
        fence = scan_source.take_over(source, cluster, at_once=options.finish, force=options.force)
    finally:
        cluster.close()
    address = f"{source.host}:{source.port}"
    _explain(target, address)
    fence.explain(address)


# -- finish


def _finish(target: ClusterClient, options: argparse.Namespace) -> None:
    """Make the switch."""
    status = _status(target)
    if status.get("migration_state") != "following":
        raise OSError(f"nothing to finish: the state of the migration is {status.get('migration_state')!r}")
    with _source(options, status).connect() as source:
        if not _same_server(source, status):
            raise OSError("the cluster follows another server than this source")
        fence = SourceFence(source)
        fence.check(force=options.force)
        _wait_until_near(target, source)
        began = time.monotonic()
        with raised([fence]):
            _wait_until_equal(target, source)
        # From here on nothing is undone: the outcome of the next command may be unknown.
        target.call("IRONKV", "FOLLOW", "NO", "ONE")
        took = time.monotonic() - began
        fence.reject_delayed()
    output.line(f"this cluster accepts writes. No server accepted writes for {took:.2f} s")
    _explain(target, status["migration_source"])
    fence.explain(status["migration_source"])


def _same_server(source: Client, status: Status) -> bool:
    fields = info(source.call("INFO", "replication"))
    return status.get("migration_replid") in (fields.get("master_replid"), fields.get("master_replid2"))


def _wait_until_near(target: ClusterClient, source: Client) -> None:
    """Wait until little of the stream is missing, so that the pause is short. Raises OSError."""
    give_up = time.monotonic() + CATCH_UP_S
    while offset_of(source)[1] - int(_status(target).get("migration_offset", 0)) > NEAR_BYTES:
        if time.monotonic() > give_up:
            raise OSError("the cluster is too far behind the source. Try again later")
        time.sleep(0.1)


def _wait_until_equal(target: ClusterClient, source: Client) -> None:
    """Wait until the cluster has everything that the source has accepted. Raises OSError."""
    wanted = offset_of(source)[1]
    give_up = time.monotonic() + CATCH_UP_S
    while time.monotonic() < give_up:
        with target.find_leader().connect() as client:
            while time.monotonic() < give_up:
                status = info(client.call("INFO", "migration"))
                if status.get("migration_state") != "following":
                    raise OSError(f"the migration has stopped: {status.get('migration_error', '')}")
                if int(status["migration_offset"]) >= wanted:
                    return
                if "migration_link" not in status:
                    break  # another node leads now
                time.sleep(0.002)
    raise OSError(f"the cluster did not catch up within {CATCH_UP_S:.0f} s")


def _explain(target: ClusterClient, source: str) -> None:
    """Print what to change in the clients."""
    with target.find_leader().connect() as client:
        members = maps(client.call("RAFT", "MEMBERS"))
    addresses = ", ".join(f"{each['host']}:{each['port']}" for each in members)
    output.line(f"clients: replace {source} by {addresses}")
    output.line("         docs/guides/connect.md says how clients find the leader")


# -- abort and release


def _abort(target: ClusterClient) -> None:
    """Delete what has arrived, and stop following."""
    if _status(target).get("migration_state") != "none":
        target.call("IRONKV", "FOLLOW", "NO", "ONE", "DISCARD")
    elif target.call("EXISTS", scan_source.MARK):
        target.call("FLUSHALL")
    else:
        raise OSError("there is no migration to abort")
    output.line("the migration is aborted, and the cluster is empty. The source was not changed")


def _release(source: Access) -> None:
    """Let the source accept writes again: all nodes, if it is a Redis Cluster."""
    failures: list[OSError] = []
    for node in redis_cluster.nodes([source]):
        try:
            with (source if "myself" in node.flags else node.access).connect() as client:
                release(client)
            output.line(f"{node.address} accepts writes again")
        except OSError as error:
            failures.append(error)
    for failure in failures:
        raise failure
