"""`ironkv migrate`: takes over the data of a running Redis server.

The cluster does the work (`ironkv.features.migration`). This module has the command line. `migration_steps`
begins, finishes and aborts a migration, and `scan_source` copies from a server that refuses replicas.
"""

from __future__ import annotations

import argparse
import os
from typing import Final
from urllib.parse import quote

from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import info, maps
from ironkv.cli import arguments, output
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.online import connection_options, migration_steps, redis_cluster, scan_source
from ironkv.cli.online.connection_options import access_from, add_options
from ironkv.cli.online.import_target import client_for_import
from ironkv.cli.online.migration_steps import Fields
from ironkv.cli.online.source_fence import release

PASSWORD: Final = "IRONKV_SOURCE_PASSWORD"
LEADER_S: Final = 30.0
"""Seconds for which each step waits for a leader."""

EPILOG = """\
examples:
  ironkv migrate -p 7000 redis://10.0.0.5:6379    # copy the data, and keep following the source
  ironkv migrate -p 7000 --finish                 # move the writes to the cluster

The connection options name a node of the IronKV cluster, which must be empty. For a Redis Cluster, SOURCE is
any of its nodes, and the IronKV cluster needs one shard for each primary."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = EPILOG
    parser.add_argument(
        "source", nargs="?", type=connection_options.url, metavar="SOURCE",
        help=f"the Redis server, as {connection_options.URL_FORM} or rediss://...; "
        f"{PASSWORD} may hold the password",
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
    with arguments.commentary(options), ClusterClient(access_from(options), patience_s=LEADER_S) as target:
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
    if options.abort:
        migration_steps.abort(target)
        return "aborted"
    if options.mode == "scan":
        _scan(target, options)
        return "finished"
    if options.finish:
        migration_steps.finish(target, lambda status: _source(options, status), force=options.force)
        return "finished"
    migration_steps.begin(target, _source(options))
    _explain_finish(options)
    return "following"


def _source(options: argparse.Namespace, status: Fields | None = None) -> Access:
    """Return access to the source: as given, or as the cluster knows it. Raises Refused, OSError."""
    url: connection_options.Url | None = options.source
    if url is None and status is not None:
        user = status.get("migration_user", "")
        tls = status.get("migration_tls") == "1"
        url = connection_options.url(f"redis{'s' * tls}://{quote(user)}@{status['migration_source']}")
    if url is None:
        raise WrongUsage(f"name the source: {connection_options.URL_FORM}")
    if url.database is not None:
        raise WrongUsage("the source must not name a database: all databases are taken over")
    context = connection_options.tls_context(getattr(options, "cacert", None)) if url.tls else None
    return Access(url.host, url.port, url.user, url.password or os.environ.get(PASSWORD), context)


def _explain_finish(options: argparse.Namespace) -> None:
    given = vars(options)
    address = "".join(f" --{name} {given[name]}" for name in ("host", "port") if name in given)
    output.line(f"Reads work here. To move the writes: ironkv migrate{address} --finish")


def summary(status: Fields) -> str:
    """Describe a migration for the cluster's status, from the leader's INFO; empty without one."""
    state = status.get("migration_state", "none")
    source = status.get("migration_source")
    if state == "none":
        return ""
    if state == "stopped":
        return f"the migration from {source} has stopped: {status.get('migration_error')}"
    if state == "following" and status.get("migration_link") == "up":
        return f"following Redis at {source}, {status.get('migration_lag_seconds')} s behind"
    return f"taking over Redis at {source}: {migration_steps.describe_progress(status)}"


def _scan(target: ClusterClient, options: argparse.Namespace) -> None:
    """Take over the data of a source that refuses PSYNC."""
    source = _source(options)
    if migration_steps.has_several_shards(target):
        raise Refused("--mode scan needs a cluster without shards: add them after the migration")
    if info(target.call("INFO", "migration")).get("migration_state") != "none":
        raise Refused("the cluster follows a server already: see --abort")
    migration_steps.check_single_primary(source)
    with client_for_import(target.find_leader()) as cluster:
        fence = scan_source.take_over(source, cluster, at_once=options.finish, force=options.force)
    address = f"{source.host}:{source.port}"
    migration_steps.explain_addresses(address, maps(target.call("RAFT", "MEMBERS")))
    fence.explain(address)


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
