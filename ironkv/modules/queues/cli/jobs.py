"""`ironkv queues NAME`: lists the jobs of one queue."""

import argparse
import os
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from rich.cells import cell_len
from rich.table import Table

from ironkv.admin.client.connection import ErrorReply
from ironkv.cli import arguments, output
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.modules.queues.cli.job_sources import JobSource, sources_from
from ironkv.modules.queues.state.jobs.decoders import DECODERS, JOBS_MAX, NoDecoder, list_jobs
from ironkv.modules.queues.state.jobs.job import Stage
from ironkv.modules.queues.state.table import duration
from ironkv.modules.queues.state.view import Place
from ironkv.resp.quoting import readable
from ironkv.state.keyspace.keyspace import DATABASES

COUNT: Final = 20
CELL_MAX: Final = 60
"""Characters after which the table cuts off the arguments and the error."""

EPILOG: Final = """\
examples:
  ironkv queues                                  # all queues
  ironkv queues mail                             # the next jobs of the queue mail
  ironkv queues mail --failed --json             # its newest failed jobs, with their tracebacks
  ironkv queues mail --from monday.backup        # its jobs in a backup, or in a stopped node's directory

Listing jobs needs a user who may read the keys of the queue, which the user `monitor` may not."""


class NamedQueue(NamedTuple):
    source: JobSource
    name: str
    place: Place
    dead_holders: Sequence[bytes] = ()


def add_arguments(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("jobs", argument_default=argparse.SUPPRESS)
    group.add_argument("name", nargs="?", metavar="NAME", help="list the waiting jobs of this queue")
    stages = group.add_mutually_exclusive_group()
    for stage in ("running", "delayed", "failed"):
        stages.add_argument(
            f"--{stage}",
            action="store_const",
            const=stage,
            dest="stage",
            help=f"list its {stage} jobs instead",
        )
    group.add_argument(
        "-n", "--count", type=arguments.integer(1, JOBS_MAX), metavar="N",
        help=f"list up to N jobs (default: {COUNT}, maximum: {JOBS_MAX})",
    )  # fmt: skip
    group.add_argument(
        "--db", type=arguments.integer(0, DATABASES - 1), metavar="N",
        help="database of the queue, if several queues have its name",
    )  # fmt: skip
    group.add_argument(
        "--kind",
        choices=[*DECODERS],
        metavar="KIND",
        help="kind of the queue, if several queues have its name",
    )
    parser.add_argument(
        "--from", type=arguments.path, dest="source", default=argparse.SUPPRESS, metavar="PATH",
        help="read the data directory of a stopped node, or a backup file, instead of a running cluster",
    )  # fmt: skip
    arguments.add_identities(parser)


def check_usage(options: argparse.Namespace) -> None:
    """Raise WrongUsage for an option that would have no effect."""
    for option in ("stage", "count", "db", "kind"):
        if option in options and "name" not in options:
            flag = options.stage if option == "stage" else option
            raise WrongUsage(f"--{flag} needs the name of a queue, as in `ironkv queues mail`")
    if "source" in options and any(each in options for each in ("host", "port", "dir")):
        raise WrongUsage("use either --from or the address of a cluster, not both")
    if "source" not in options and getattr(options, "identity", None):
        raise WrongUsage("--identity needs --from")


def run(options: argparse.Namespace) -> int:
    """List the jobs, and return the exit status."""
    stage: Stage = getattr(options, "stage", "waiting")
    source, name, place, dead_holders = _find_queue(sources_from(options), options)
    assert source.read is not None
    with source.read(place.db) as reader:
        try:
            found = list_jobs(reader, place, stage, getattr(options, "count", COUNT), dead_holders)
        except NoDecoder as reason:
            raise Refused(str(reason)) from None
    jobs = [each.document(reader.now_ms) for each in found.jobs]
    if options.json:
        queue = {"queue": name, "db": place.db, "kind": place.kind, "stage": stage}
        output.as_json(queue | {"jobs": jobs, "has_more": found.has_more, "is_complete": found.is_complete})
        return 0
    if jobs:
        output.report(_shown(jobs, output.out.width if output.out.is_terminal else None))
    elif found.is_complete:
        output.line(f"the queue {name} has no {stage} jobs")
    if found.has_more:
        output.line(f"i there are more {stage} jobs: --count shows up to {JOBS_MAX:,}")
    if not found.is_complete:
        output.line("i the search has stopped at its limit, so jobs may be missing from this list")
    if stage == "running" and dead_holders:
        output.line("i a dead worker holds jobs of this queue. They are listed as waiting, without --running")
    return 0


def _find_queue(sources: Sequence[JobSource], options: argparse.Namespace) -> NamedQueue:
    """Return the one queue that the options name. Raises Refused."""
    given = os.fsencode(options.name)
    name = readable(given)
    queues = [NamedQueue(source, *each) for source in sources for each in source.queues]
    if "db" in options:
        queues = [each for each in queues if each.place.db == options.db]
    if "kind" in options:
        queues = [each for each in queues if each.place.kind == options.kind]
    # The name may be copied from the table, with its escapes. A stream's name may lack its only group.
    found = [each for each in queues if each.name in (name, options.name)]
    found = found or [
        each for each in queues if each.name.startswith(f"{name} (") and each.place.name == given
    ]
    if len(found) > 1:
        choices = "; ".join(
            f"'{title}' --db {place.db} --kind '{place.kind}'" for _, title, place, _ in found
        )
        raise WrongUsage(f"several queues have the name {name}, so choose one of: {choices}")
    if found := found or _plain_keys(sources, given, options):
        return found[0]
    hint = arguments.suggestion(name, (each.name for each in queues))
    if problems := [each.problem for each in sources if each.problem]:
        hint = f": {'; '.join(problems)}"
    elif not hint and "source" not in options:
        hint = ". A new queue appears within a minute"
    raise Refused(f"no queue {name} was found{hint}")


def _plain_keys(sources: Sequence[JobSource], key: bytes, options: argparse.Namespace) -> list[NamedQueue]:
    """Return the list or sorted set of this name. Only its waiting workers would put it into the table."""
    database = getattr(options, "db", 0)
    for source in sources:
        if source.read is None:
            continue
        with source.read(database) as reader:
            try:
                kind = {"list": "list", "zset": "sorted set"}.get(reader.call(b"TYPE", key))
            except ErrorReply as error:
                if error.code != "MOVED":
                    raise
                continue
        if kind and getattr(options, "kind", kind) == kind:
            end, words = (b"right", "its tail") if kind == "list" else (b"min", "its lowest score")
            output.note(f"it is not known how workers read this {kind}, so the jobs begin at {words}")
            return [NamedQueue(source, readable(key), Place(kind, database, key, detail=end))]
    return []


def _shown(jobs: Sequence[dict[str, Any]], width: int | None) -> Table:
    """Return a table with the columns that some job fills. If it exceeds `width`, each cell gets a line."""
    columns = {
        "id": [job["id"] for job in jobs],
        "task": [job["task"] for job in jobs],
        "arguments": [_cut(job["arguments"]) for job in jobs],
        ">age": ["" if job["age_s"] is None else duration(job["age_s"]) for job in jobs],
        ">due": [_due(job["due_in_s"]) for job in jobs],
        "error": [_cut(job["error"]) for job in jobs],
        "note": [job["note"] for job in jobs],
    }
    columns = {title: cells for title, cells in columns.items() if any(cells) or title == "arguments"}
    if width and sum(max(map(cell_len, (title, *cells))) + 2 for title, cells in columns.items()) > width + 2:
        return _one_below_another(columns)
    table = output.table("", *columns)
    for cells in zip(*columns.values(), strict=True):
        output.row(table, *cells)
    return table


def _one_below_another(columns: dict[str, list[str]]) -> Table:
    table = output.table("", "field", "value")
    table.show_header = False
    table.columns[0].style = "bold"
    for number, cells in enumerate(zip(*columns.values(), strict=True)):
        if number:
            output.row(table, "", "")
        for title, cell in zip(columns, cells, strict=True):
            if cell:
                output.row(table, title.lstrip(">"), cell)
    return table


def _cut(text: str) -> str:
    return f"{text[: CELL_MAX - 1]}…" if len(text) > CELL_MAX else text


def _due(seconds: int | None) -> str:
    if seconds is None:
        return ""
    return f"in {duration(seconds)}" if seconds >= 0 else f"{duration(-seconds)} ago"
