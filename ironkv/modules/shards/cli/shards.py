"""`ironkv shards`: shows, adds and removes shards, and moves slots between them."""

import argparse
import contextlib
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, replace
from typing import Any, Final

from ironkv import exit_status
from ironkv.admin.client import shard_status
from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import ClusterClient, NoLeader
from ironkv.admin.client.connection import ErrorReply, info
from ironkv.admin.client.shard_status import ShardInfo, ShardingStatus
from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.cli import arguments, output
from ironkv.cli.advice import with_connection
from ironkv.cli.arguments import add_command
from ironkv.cli.failure import Refused, WrongUsage, confirm
from ironkv.cli.local.directory import ClusterDirectory
from ironkv.cli.online import connection_options
from ironkv.cli.online.node_queries import ANSWER_S
from ironkv.cli.production.inventory import Inventory
from ironkv.errors import CommandError
from ironkv.modules.shards import client as shards
from ironkv.modules.shards.cli import shard_changes, shard_check, shard_plan, shard_requirements, sharding
from ironkv.modules.shards.cli.shard_changes import Change, say, short
from ironkv.state.slot_ranges import bits_of, format_ranges, format_slots, parse_ranges

EPILOG: Final = """\
examples:
  ironkv shards check -h 10.0.0.1                # which requests would be refused with shards
  ironkv shards add -h 10.0.0.1 10.0.0.4:6379    # an empty cluster becomes a shard without slots
  ironkv shards rebalance -h 10.0.0.1            # move slots until all shards have equally many
  ironkv shards remove -h 10.0.0.1 shard2
  ironkv shards disable -h 10.0.0.1              # the last shard becomes a cluster without shards

Each command shows its plan before it changes anything. The cluster moves the slots in the background, so \
you can interrupt a command and run it again. Without COMMAND, `ironkv shards` shows the status.

Shards are experimental: their commands and settings may change in a minor version."""
DRY: Final = "dry run: nothing was changed"


def _slots(text: str) -> int:
    try:
        return bits_of(parse_ranges(text))
    except CommandError:
        raise argparse.ArgumentTypeError("must be slots from 0 to 16383, such as 0-99,200") from None


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = EPILOG
    commands = parser.add_subparsers(
        title="commands", metavar="COMMAND", parser_class=arguments.CommandLineParser
    )
    showing = add_command(commands, "status", "Show the shards, their slots, and running moves", run)
    checking = add_command(commands, "check", "Show the requests that would be refused with shards", check)
    adding = add_command(commands, "add", "Add an empty cluster as a new shard, without slots", add)
    balancing = add_command(commands, "rebalance", "Move slots until all shards have equally many", rebalance)
    moving = add_command(commands, "move", "Move the given slots to one shard", move)
    removing = add_command(commands, "remove", "Move the slots of a shard away, then remove it", remove)
    cancelling = add_command(commands, "cancel", "Cancel moves that have not finished", cancel)
    disabling = add_command(commands, "disable", "Turn the last shard into an unsharded cluster", disable)
    showing.epilog = (
        "The exit status is 1 if a shard has no leader or has lost its state, if a move is stuck, or if "
        "the cluster waits to be added as a shard."
    )
    checking.epilog = (
        "While cluster.sharded is set and the cluster is not a shard yet, each node counts the requests that "
        "a sharded cluster would refuse. The exit status is 1 if the result would block `ironkv shards add`."
    )
    checking.add_argument("--reset", action="store_true", help="reset the counters to zero")
    adding.add_argument(
        "--force", action="store_true",
        help="add the shard even if `ironkv shards check` fails",
    )  # fmt: skip
    adding.add_argument(
        "--unchecked", action="store_true",
        help="add the shard even if some nodes have not run the check, unless it found a refused request",
    )  # fmt: skip
    adding.epilog = (
        "If the existing cluster has no shards yet, it becomes the first shard. The same login must work on "
        "both clusters. If the cluster at ADDRESS is already a shard, the command does nothing and succeeds. "
        "With --dir and without ADDRESS, the command starts the nodes of a new shard on this machine."
    )
    adding.add_argument(
        "address", nargs="?", type=connection_options.address, metavar="ADDRESS",
        help="HOST[:PORT] of any node of the new shard",
    )  # fmt: skip
    moving.add_argument("slots", type=_slots, metavar="SLOTS", help="numbers and ranges, such as 0-99,200")
    moving.add_argument("--to", type=arguments.name, required=True, metavar="SHARD", help="target shard")
    removing.add_argument("shard", type=arguments.name, metavar="SHARD", help="name of the shard")
    removing.epilog = "With --dir, the command also stops the nodes of the shard."
    cancelling.add_argument(
        "ids", nargs="*", type=arguments.index, default=[], metavar="ID", help="id of a move (default: all)"
    )
    cancelling.epilog = "The slots stay on the source shard. Nothing is lost, so no confirmation is needed."
    disabling.epilog = (
        "Remove all other shards first. The nodes keep running, and keep their keys and connections. If the "
        "cluster has no shards, the command does nothing and succeeds."
    )
    for each in (adding, balancing, moving, removing, cancelling, disabling):
        each.add_argument("--dry-run", action="store_true", help="show the plan, and change nothing")
        each.add_argument("-y", "--yes", action="store_true", help="do not ask for confirmation")
    for each in (balancing, moving):
        each.add_argument("--no-wait", action="store_true", help="start the moves, and exit immediately")
    for each in (balancing, moving, removing):
        each.add_argument(
            "--ignore-memory",
            action="store_true",
            help="move even if a target seems to have too little memory",
        )
        arguments.add_quiet(each)
    for each in (parser, *commands.choices.values()):
        arguments.add_json(each)
        connection_options.add_options(each)


def _directory(options: argparse.Namespace) -> ClusterDirectory | None:
    """Return the directory of the local cluster that --dir names, or None for any other cluster."""
    if "dir" not in options or Inventory.read(options.dir):
        return None
    return ClusterDirectory.find(options.dir)


@contextlib.contextmanager
def _first(options: argparse.Namespace) -> Iterator[ClusterClient]:
    """Provide the leader of the first shard. Raises Refused if that shard is known to be lost."""
    access = connection_options.access_from(options)
    directory = _directory(options)
    nodes = [access] if directory is None else [node.access for node in directory.open().nodes]
    with shards.first_leader(access) as first:
        shard_changes.check_not_lost(first, nodes)
        yield first


# -- status


def run(options: argparse.Namespace) -> int:
    """Show the status that the first shard has, or else that of the given node."""
    access = connection_options.access_from(options)
    with access.connect() as client:
        if (status := shard_status.status_of(client)) is None:
            client.call("RAFT", "STATUS")  # Redis does not know SHARDS either
            if shard_changes.is_unjoined(client):
                output.result(options, shard_changes.UNJOINED, ok=False, shards=[], moves=[])
                return exit_status.FAILED
    if status is None:
        output.result(options, shard_changes.NO_SHARDS, ok=True, shards=[], moves=[])
        return 0
    with contextlib.suppress(NoLeader), shards.leader_of(status.shards[0], access, ANSWER_S) as first:
        status = shard_status.status_of(first) or status
    with ThreadPoolExecutor(8) as pool:
        rows = [*pool.map(lambda shard: _described(shard, access), status.shards)]
    moves = [
        {
            **asdict(each),
            "slots": format_ranges(each.slots),
            "obstacle": shard_changes.obstacle_of(status, each),
        }
        for each in status.moves
    ]
    problems = [f"{row['name']} has no leader that answers" for row in rows if row["leader"] is None]
    problems += [shard_changes.LOST.format(name=row["name"]) for row in rows if row["lost"]]
    problems += [
        f"{row['name']} has stopped serving: {row['stopped']}. "
        "See ironkv/modules/shards/README.md#a-shard-has-stopped"
        for row in rows
        if row["stopped"]
    ]
    problems += [f"move {each['id']} waits, because {each['obstacle']}" for each in moves if each["obstacle"]]
    if options.json:
        output.as_json({"ok": not problems, "version": status.version, "shards": rows, "moves": moves})
    else:
        _print_shards(rows)
        if status.moves:
            output.line("")
            _print_moves(status.moves)
        for text in [*(f"✗ {each}" for each in problems), *(f"! {each}" for each in _advice(status, rows))]:
            output.line(with_connection(text, options))
    return exit_status.FAILED if problems else 0


def _described(shard: ShardInfo, access: Access) -> dict[str, Any]:
    leader = keys = memory = stopped = None
    lost = False
    with contextlib.suppress(NoLeader), shards.leader_of(shard, access, ANSWER_S if shard.up else 0) as link:
        node = NodeStatus("", "", 0, info(link.call("INFO", "memory", "keyspace", "cluster")))
        stopped = node.info.get("shard_stopped") or None
        lost = shard_changes.is_lost(link)
        leader = {"id": link.access.name, "host": link.access.host, "port": link.access.port}
        keys = shard_requirements.keys_by_database(node).get(0, 0)
        memory = node.number("used_memory")
    return {
        "name": shard.name, "slots": format_ranges(shard.slots), "slot_count": shard.slot_count, "keys": keys,
        "used_memory": memory, "leader": leader, "lost": lost, "stopped": stopped,
        "nodes": [asdict(each) for each in shard.members],
    }  # fmt: skip


def _print_shards(rows: Sequence[dict[str, Any]]) -> None:
    table = output.table("", "shard", ">slots", "ranges", ">keys", ">memory", "leader", "nodes online")
    table.title = None
    for row in rows:
        known = ["", "", "none", ""]
        if (leader := row["leader"]) is not None:
            known = [
                f"{row['keys']:,}", output.size(row["used_memory"]),
                f"{leader['id']} at {leader['host']}:{leader['port']}",
                f"{sum(each['online'] for each in row['nodes'])} of {len(row['nodes'])}",
            ]  # fmt: skip
        output.row(table, row["name"], f"{row['slot_count']:,}", short(row["slots"]), *known)
    output.report(table)


def _print_moves(moves: Sequence[shard_status.MoveInfo]) -> None:
    if not moves:
        return
    table = output.table("", ">move", "from", "to", "slots", "state", ">keys copied")
    table.title = None
    for each in moves:
        copied = f"{each.copied:,} of {each.keys:,}" if each.keys else ""
        ranges = short(format_ranges(each.slots))
        output.row(table, str(each.id), each.source, each.target, ranges, each.state, copied)
    output.report(table)


def _advice(status: ShardingStatus, rows: Sequence[dict[str, Any]]) -> Iterator[str]:
    for shard, row in zip(status.shards, rows, strict=True):
        if not shard.up and row["leader"] is not None and not row["lost"] and not row["stopped"]:
            yield (
                f"{shard.name} has a leader, but its heartbeats do not reach {status.shard}: check that the "
                "shards have the same cluster secret, and reach each other's cluster ports"
            )
    if not status.moves and any(not each.slots for each in status.shards):
        yield "a shard has no slots: run `ironkv shards rebalance` to distribute the slots evenly"
    leaders = Counter(each.leader.host for each in status.shards if each.leader is not None)
    for shard in status.shards:
        if shard.leader is not None:
            idle = min(shard.members, key=lambda each: leaders[each.host])
            if leaders[shard.leader.host] > leaders[idle.host] + 1:
                yield (
                    f"{shard.leader.host} runs {leaders[shard.leader.host]} leaders of shards, which is an "
                    f"uneven load: set raft.priority = 1 on {idle.id} of {shard.name}, so that {idle.host} "
                    "leads that shard"
                )
                leaders.update({shard.leader.host: -1, idle.host: 1})


# -- the preflight check


def check(options: argparse.Namespace) -> int:
    with _first(options) as first:
        if shards.current_status(first) is not None:
            raise Refused(
                "this cluster has shards already: the check is only available before the first shard is added"
            )
        if options.reset:
            shard_check.reset(first)
        report = shard_check.read(first)
    if options.json:
        output.as_json(report.facts())
    elif report.not_counting and not report.has_keys and not report.requests:
        output.line(f"{report.name} has no keys, and checks no requests because cluster.sharded is not set")
    else:
        report.print(options)
    return exit_status.FAILED if any(report.objections()) else 0


def _check_requests(options: argparse.Namespace, first: ClusterClient) -> None:
    """Show what the future first shard has counted. Raises Refused if that speaks against shards."""
    if shard_changes.is_unjoined(first):  # it has served no request
        return
    report = shard_check.read(first)
    with arguments.commentary(options):
        report.print(options)
    is_accepted = options.force or (options.unchecked and not report.refused)
    if any(report.objections()) and not is_accepted:
        raise Refused(
            f"the preflight check has failed: shards may break the clients of {first.name}, "
            "so nothing was changed. --force overrides this"
        )


# -- changes


def add(options: argparse.Namespace) -> int:
    directory = _directory(options)
    if options.address is None and directory is None:
        raise WrongUsage("name a node of the new shard, or the directory of a local cluster with --dir")
    with _first(options) as first:
        if options.address is None:
            assert directory is not None
            return _add_local(options, first, directory)
        host, port = options.address
        with ClusterClient(replace(first.access, host=host, port=port, name="")) as new:
            return _add_running(options, first, new)


def _join(first: ClusterClient, new: ClusterClient, settings: Mapping[str, str]) -> None:
    shard_changes.copy_settings(new, settings)
    status = shards.join(first, new)
    shards.wait_until_known(status, first.access)
    shards.wait_for_proxies_to_join(status, new.name, first.access)


def _add_running(options: argparse.Namespace, first: ClusterClient, new: ClusterClient) -> int:
    status = shards.current_status(first)
    own = shards.current_status(new)
    if status is None:
        shard_changes.check_first(first)
    if not (status and own and status.named(new.name) and shards.belong_together(first, new)):
        shard_changes.check_new(first, new)
    elif own.in_map:
        text = f"{new.name} is a shard of this cluster already"
        output.result(options, text, shard=new.name, added=False, dry_run=options.dry_run)
        return 0
    if status is None:
        _check_requests(options, first)
        shard_changes.say_founding(options, first)
    say(options, f"{new.name} at {new.access.host}:{new.access.port} becomes a shard without slots.")
    say(options, f"Its users, functions and encoding limits are replaced by those of {first.name}.")
    settings = shard_changes.settings_to_copy(options, first, new)
    for cluster in (new, first) if status is None else (new,):
        if nodes := shard_requirements.without_setting(cluster):
            say(options, shard_changes.NO_SETTING.format(name=cluster.name, nodes=", ".join(nodes)))
    if not options.dry_run:
        confirm(options, f"Add {new.name}?")
        _join(first, new, settings)
    return _added(options, new.name)


def _add_local(options: argparse.Namespace, first: ClusterClient, directory: ClusterDirectory) -> int:
    if (status := shards.current_status(first)) is None:
        shard_changes.check_first(first)
        _check_requests(options, first)
        shard_changes.say_founding(options, first)
    name = sharding.next_name(directory, [first.name] if status is None else [s.name for s in status.shards])
    say(options, f"{name} starts in {directory.path}, and becomes a shard without slots.")
    if not options.dry_run:
        if status is None:  # otherwise nothing that exists is changed
            confirm(options, f"Add {name}?")
        with arguments.commentary(options), sharding.started(directory, name) as new:
            shard_changes.check_new(first, new)
            _join(first, new, shard_changes.settings_to_copy(options, first, new))
    return _added(options, name)


def _added(options: argparse.Namespace, name: str) -> int:
    text = DRY if options.dry_run else f"{name} is a shard now. `ironkv shards rebalance` gives it slots"
    output.result(options, text, shard=name, added=not options.dry_run, dry_run=options.dry_run)
    return 0


def rebalance(options: argparse.Namespace) -> int:
    return _transfer(
        options, lambda change: shard_plan.even(change.owners, change.pinned), "the slots are even"
    )


def move(options: argparse.Namespace) -> int:
    def plan(change: Change) -> list[shard_plan.PlannedTransfer]:
        return shard_plan.moved(change.owners, options.slots, _known(options.to, change.owners))

    return _transfer(options, plan, f"{options.to} owns {short(format_slots(options.slots))}")


def _transfer(
    options: argparse.Namespace,
    plan: Callable[[Change], list[shard_plan.PlannedTransfer]],
    goal: str,
) -> int:
    with _first(options) as first:
        change = Change(options, first)
        change.plan(plan(change))
        if not (change.transfers or change.earlier):
            text = f"{goal} already"
        elif options.dry_run:
            text = DRY
        else:
            change.confirm()
            began = time.monotonic()
            change.run(wait=not options.no_wait)
            text = (
                shard_changes.GO_ON if options.no_wait else f"{goal}, after {time.monotonic() - began:.1f} s"
            )
    output.result(options, text, **change.facts())
    return 0


def _known(name: str, owners: shard_plan.Owners) -> str:
    if name not in owners:
        raise Refused(f"there is no shard named {name}: the shards are {', '.join(owners)}")
    return name


def remove(options: argparse.Namespace) -> int:
    with _first(options) as first:
        change = Change(options, first)
        name = _known(options.shard, change.owners)
        if name == first.name:
            raise Refused(
                f"{name} is the first shard, which holds the slot map and cannot be removed. `ironkv shards "
                "move` can take its slots away"
            )
        change.plan(shard_plan.emptied(change.owners, name))
        say(options, f"{name} is removed once it has no slots.")
        if options.dry_run:
            output.result(options, DRY, shard=name, removed=False, **change.facts())
            return 0
        confirm(options, f"Remove {name}?")
        change.run()
        removed = shard_changes.current(first).named(name)
        try:
            first.call("SHARDS", "REMOVE", name)
        except ErrorReply:
            if shard_changes.current(first).named(name):  # else the command ran twice
                raise
        shards.wait_until_known(shard_changes.current(first), first.access)
        if removed is not None:
            shards.wait_for_proxies_to_leave(removed, first.access)
    with arguments.commentary(options):
        is_stopped = (directory := _directory(options)) is not None and sharding.retire(directory, name)
    text = f"{name} is removed" if is_stopped else f"{name} is removed. Its nodes can be stopped"
    output.result(options, text, shard=name, removed=True, **change.facts())
    return 0


def cancel(options: argparse.Namespace) -> int:
    with _first(options) as first:
        moves = [each for each in shard_changes.current(first).moves if each.id in (options.ids or [each.id])]
        with arguments.commentary(options):
            _print_moves(moves)
        if moves and not options.dry_run:
            first.call("SHARDS", "CANCEL", *(each.id for each in moves))
            owners = shard_plan.owners(shard_changes.current(first))
            moves = [each for each in moves if owners.get(each.source, 0) & bits_of(each.slots)]
    none = "no move with that id is in progress" if options.ids else "there is no move to cancel"
    text = f"cancelled {output.counted(len(moves), 'move')}" if moves else none
    ids = [each.id for each in moves]
    output.result(options, DRY if moves and options.dry_run else text, cancelled=ids, dry_run=options.dry_run)
    return 0


def disable(options: argparse.Namespace) -> int:
    with _first(options) as first:
        status = shards.current_status(first)
        if status is None:
            if shard_changes.is_unjoined(first):
                raise Refused(shard_changes.UNJOINED)
            text = f"{first.name} has no shards"
        else:
            shard_changes.check_alone(status)
            say(options, shard_changes.DISABLING.format(name=first.name))
            text = DRY
            if not options.dry_run:
                confirm(options, "Disable shards?")
                shards.disable(first)
                text = f"{first.name} has no shards any more"
        # This also completes a run that was interrupted after the cluster had changed.
        directory = _directory(options)
        if directory is not None and not options.dry_run and shards.last_map_version(first):
            sharding.dissolve(directory)
    is_changed = status is not None and not options.dry_run
    output.result(options, text, disabled=is_changed, dry_run=options.dry_run)
    return 0
