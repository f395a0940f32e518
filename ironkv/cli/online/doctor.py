"""`ironkv doctor`: finds problems of a cluster, its machines and a disk."""

import argparse
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from rich.markup import escape

from ironkv.admin.client.access import Unreachable
from ironkv.admin.client.cluster_client import NoLeader
from ironkv.admin.client.endpoints import choose_endpoint
from ironkv.admin.client.outcomes import is_rejected_login
from ironkv.admin.diagnosis.credential_checks import RENEWAL, is_expiry
from ironkv.admin.diagnosis.findings import Finding, Level, trouble, worst
from ironkv.admin.diagnosis.judgment import judge
from ironkv.cli import arguments, output
from ironkv.cli.advice import with_connection
from ironkv.cli.failure import WrongUsage
from ironkv.cli.files import must_exist
from ironkv.cli.online import disk
from ironkv.cli.online.connection_options import add_options, endpoints_from
from ironkv.cli.online.shard_queries import read_cluster
from ironkv.cli.pages import with_full_paths
from ironkv.cli.production import passwords
from ironkv.cli.production.inventory import Inventory
from ironkv.system.file_status import is_dir

MARKS: Final = {
    Level.FINE: "[green]✓[/green]",
    Level.ADVICE: "[blue]i[/blue]",
    Level.WARNING: "[yellow]![/yellow]",
    Level.TROUBLE: "[red]✗[/red]",
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = (
        "With --dir and the folder of `ironkv init`, the doctor also compares the folder's passwords with "
        "the cluster's. The exit status is 0 without problems, 1 if there are only warnings, and 2 if there "
        "is an error."
    )
    parser.add_argument(
        "--data-dir",
        type=arguments.path,
        metavar="DIR",
        help="also measure the fsync latency of this local directory",
    )
    arguments.add_json(parser)
    add_options(parser)


def run(options: argparse.Namespace) -> int:
    """Run all checks, print the findings and return the exit status for the worst."""
    endpoints = endpoints_from(options)
    if options.data_dir is not None and not is_dir(must_exist(options.data_dir)):
        raise WrongUsage(f"--data-dir: {options.data_dir} is not a directory")
    folder = _folder_of_init(options)
    try:
        access = choose_endpoint(endpoints)
        found = judge(read_cluster(access))
        if folder is not None:
            found += passwords.judge(folder, access)
    except NoLeader as error:
        found = [trouble("leader", str(error))]
    except Unreachable as error:
        if not is_rejected_login(error):
            found = [_no_answer(error)]
        elif folder is not None and (rejection := passwords.judge_rejection(folder, endpoints[0])):
            found = [rejection]
        else:
            raise
    if options.data_dir is not None:
        found += disk.judge(options.data_dir)
    _print([each._replace(text=with_connection(each.text, options)) for each in found], options.json)
    return worst(found).rank


def _folder_of_init(options: argparse.Namespace) -> Path | None:
    """Return the folder of `ironkv init`, if --dir names one."""
    folder: Path | None = getattr(options, "dir", None)
    inventory = None if folder is None else Inventory.read(folder)
    return folder if inventory is not None and not inventory.host else None


def _no_answer(error: Unreachable) -> Finding:
    if is_expiry(str(error)):
        return trouble("certificates", f"a node's certificate has expired, so connections fail. {RENEWAL}")
    return trouble(
        "nodes", f"the node does not answer: {error}. Check that it is running, and read its log file"
    )


def _print(found: Sequence[Finding], as_json: bool) -> None:
    if as_json:
        output.as_json(
            [{**each._asdict(), "level": each.level.label, "text": each.shown()} for each in found]
        )
        return
    for each in found:
        text = escape(with_full_paths(each.shown()))
        output.out.print(f"{MARKS[each.level]} [bold]{escape(each.heading)}[/bold]: {text}", soft_wrap=True)
