"""`ironkv queues`: shows the table of job queues. With a name, `jobs` shows the jobs of that queue."""

import argparse

import msgspec
from rich.text import Text

from ironkv import exit_status
from ironkv.admin.diagnosis.findings import Level, texts_at
from ironkv.admin.diagnosis.node_status import leader_of
from ironkv.cli import arguments, output
from ironkv.cli.online.connection_options import access_from, add_options
from ironkv.cli.online.shard_queries import read_cluster
from ironkv.modules.queues import checks
from ironkv.modules.queues.cli import jobs
from ironkv.modules.queues.cli.columns import document, table_of
from ironkv.modules.queues.cli.job_sources import stored_keyspace, why_no_table
from ironkv.modules.queues.cli.listing import overview
from ironkv.modules.queues.state.table import QueueTable, urgency


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = (
        "The queues of Celery, RQ, Dramatiq, BullMQ, Sidekiq, arq, SAQ and Taskiq are found by their keys, "
        "and so are consumer groups. Other lists and sorted sets appear once workers have waited for them. "
        "A dash stands for a figure that the library does not store. The exit status is 0 even if a queue is "
        "stuck, and 1 if a shard cannot be asked.\n\n" + jobs.EPILOG
    )
    jobs.add_arguments(parser)
    arguments.add_json(parser)
    add_options(parser)


def run(options: argparse.Namespace) -> int:
    """Run `ironkv queues`, and return the exit status."""
    jobs.check_usage(options)
    if "name" in options:
        return jobs.run(options)
    return _show_stored(options) if "source" in options else _show_running(options)


def _show_stored(options: argparse.Namespace) -> int:
    rows = overview(stored_keyspace(options)).get("queues", [])
    if options.json:
        output.as_json({"queues": rows, "is_complete": True, "warnings": [], "problems": []})
    elif rows:
        output.report(table_of("", rows))
    else:
        output.line("no queues were found")
    return 0


def _show_running(options: argparse.Namespace) -> int:
    """Show the queues of all shards."""
    cluster = read_cluster(access_from(options), "queues")
    queues = []
    warnings = []
    problems = []
    is_complete = True
    for shard, nodes in cluster.by_shard.items():
        leader = leader_of(nodes)
        if leader is None or "queue_table" not in leader.info:
            problems.append(why_no_table(shard, leader))
            continue
        table = msgspec.json.decode(leader.info["queue_table"], type=QueueTable)
        is_complete &= table.is_complete
        queues += [(each, shard) for each in table.rows]
        warnings += texts_at(Level.WARNING, (each._replace(shard=shard) for each in checks.judge(nodes)))
    queues.sort(key=lambda each: urgency(each[0]))
    rows = [{"shard": shard, **document(each), "remark": each.remark} for each, shard in queues]
    if options.json:
        output.as_json(
            {"queues": rows, "is_complete": is_complete, "warnings": warnings, "problems": problems}
        )
    else:
        if rows:
            output.report(table_of("", rows))
        elif is_complete and not problems:
            output.line("no queues were found. A new queue appears within a minute")
        if not is_complete:
            output.line("i the search for queues is still running, so some may be missing")
        for each in warnings:
            output.out.print(Text(f"! {each}", "yellow"), soft_wrap=True)
        for each in problems:
            output.out.print(Text(f"✗ {each}", "bold red"), soft_wrap=True)
    return exit_status.FAILED if problems else 0
