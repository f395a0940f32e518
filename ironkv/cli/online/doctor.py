"""`ironkv doctor`: finds problems of a cluster, its machines and a disk."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from typing import Final

from rich.markup import escape

from ironkv.admin.client.access import Unreachable
from ironkv.admin.client.outcomes import is_rejected_login
from ironkv.admin.diagnosis import cluster_checks, host_checks, shard_checks
from ironkv.admin.diagnosis.findings import Finding, Level, trouble
from ironkv.cli import arguments, output
from ironkv.cli.failure import WrongUsage
from ironkv.cli.files import must_exist
from ironkv.cli.online import disk
from ironkv.cli.online.connection_options import access_from, add_options
from ironkv.cli.online.node_queries import read_status
from ironkv.cli.online.shard_queries import read_shards

SECTIONS: Final = ("default", "host")
PARAMETERS: Final = (*cluster_checks.PARAMETERS, *host_checks.PARAMETERS)
LEVELS: Final = {Level.FINE: "ok", Level.WARNING: "warning", Level.TROUBLE: "error"}
MARKS: Final = {
    Level.FINE: "[green]✓[/green]",
    Level.WARNING: "[yellow]![/yellow]",
    Level.TROUBLE: "[red]✗[/red]",
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = (
        "The exit status is 0 without findings, 1 if there are only warnings, and 2 if there is an error."
    )
    parser.add_argument(
        "--data-dir", type=arguments.path, metavar="DIR", help="also measure the disk of this local directory"
    )
    arguments.add_json(parser)
    add_options(parser)


def run(options: argparse.Namespace) -> int:
    """Run all checks, print the findings and return the highest level."""
    access = access_from(options)
    if options.data_dir is not None and not must_exist(options.data_dir).is_dir():
        raise WrongUsage(f"--data-dir: {options.data_dir} is not a directory")
    found: list[Finding] = []
    try:
        nodes = read_status(access, *SECTIONS, parameters=PARAMETERS)
        shards = read_shards(access, nodes, *SECTIONS, parameters=PARAMETERS)
    except Unreachable as error:
        if is_rejected_login(error):
            raise
        found.append(trouble("nodes", f"the node does not answer: {error}"))
    else:
        if shards is None:
            found += [*cluster_checks.judge(nodes), *host_checks.judge(nodes)]
        else:
            found += [*shard_checks.judge_each(shards), *shard_checks.judge(shards)]
    if options.data_dir is not None:
        found += disk.judge(options.data_dir)
    _print(found, options.json)
    return max(finding.level for finding in found)


def _print(found: Sequence[Finding], as_json: bool) -> None:
    if as_json:
        output.as_json(
            [{**each._asdict(), "level": LEVELS[each.level], "text": each.shown()} for each in found]
        )
        return
    for each in found:
        output.out.print(
            f"{MARKS[each.level]} [bold]{each.subject}[/bold]: {escape(each.shown())}", soft_wrap=True
        )
