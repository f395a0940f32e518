"""`ironkv archive`: backs up a cluster continuously to an object store, and manages such an archive.

An archive can hold several *histories*: the log of the original cluster, and those of clusters that were
restored from it. Each subcommand collects its results in a dict, called its *facts*, which the option --json
prints.
"""

import argparse
import logging
import ssl
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from math import inf
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from ironkv import exit_status
from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import ErrorReply
from ironkv.admin.client.shard_status import status_of
from ironkv.cli import arguments, output
from ironkv.cli.arguments import add_command
from ironkv.cli.failure import Refused, confirm
from ironkv.cli.online import connection_options
from ironkv.cli.output import counted, line, size
from ironkv.config.archive_url import folder_of
from ironkv.errors import FatalError
from ironkv.modules.archive.cli import backups, restore_shards
from ironkv.modules.archive.cli.restore_steps import NEWEST, NewShard, sections_of_archive, write_shards
from ironkv.modules.archive.store import histories, lifecycle, verification
from ironkv.modules.archive.store.bucket import Bucket, Missing
from ironkv.modules.archive.store.catalog import Catalog, OutOfReach, Point, shown_time
from ironkv.modules.archive.store.cluster_choice import ClusterChoice
from ironkv.modules.archive.store.histories import History
from ironkv.modules.archive.store.maintenance import RetentionPolicy
from ironkv.modules.archive.store.objects import Archive
from ironkv.modules.archive.store.shards import ShardFinder, Uploaders, log_of
from ironkv.modules.archive.store.source import OtherCluster, Source
from ironkv.modules.archive.store.uploader import INTERVAL_S, on_termination
from ironkv.state.tables.feature_level import OLD_DATA_GUIDE, TooOld
from ironkv.system import log_format
from ironkv.system.units import duration

log = logging.getLogger(__name__)

EPILOG = """\
examples:
  ironkv archive s3://backups/shop -p 7000 --keep-days 7 --recipient age1...
  ironkv archive list s3://backups/shop
  ironkv archive verify s3://backups/shop --identity key.txt

An archive holds snapshots and the log between them, so `ironkv restore URL` can restore any point in time.
Nodes with the setting archive.url upload to it themselves. `ironkv archive URL`, which is short for
`ironkv archive run URL`, runs the uploader as a separate process instead. A cluster that was restored from
the archive uploads to a new folder under the same URL. The data of each cluster is called a history.

A URL is s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///PATH. Credentials come from
the usual environment variables, such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL."""

RUN_EPILOG = """\
The uploader runs until SIGTERM or Ctrl-C, and retries when a node or the object store fails. It is safe to
kill the uploader at any moment, and to run several for the same archive. TMPDIR needs disk space for one
snapshot."""

VERIFY_EPILOG = """\
The command reads every object, replays the log from each snapshot to the next, and checks that the result
has the same digest as that next snapshot. Then it restores the newest data into a temporary directory in
TMPDIR. This needs as much memory as a node."""

ACCEPT_EPILOG = """\
If a cluster and a copy of its disks use the same URL, the archive refuses one of them and records that. The
archive cannot tell which one is the original, so `verify` fails, `restore` needs --history, and no old
objects are deleted. If the refused cluster was the copy, stop it or give it another URL, and then run this
command to remove the record. A copy that keeps running would write the record again."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = EPILOG
    actions = parser.add_subparsers(
        title="commands", metavar="COMMAND", parser_class=arguments.CommandLineParser
    )
    running = add_command(actions, "run", "Upload each committed write within a second or two", run)
    listing = add_command(actions, "list", "Show the time ranges that can be restored", show)
    verifying = add_command(actions, "verify", "Check that an archive restores the cluster's data", verify)
    forgetting = add_command(
        actions, "forget", "Make the nodes stop tracking an archive, and clear its errors", forget
    )
    deleting = add_command(actions, "delete", "Delete one cluster's data (a history) from an archive", delete)
    accepting = add_command(
        actions, "accept", "Keep an archive's data after a cloned cluster has tried to upload to it", accept
    )
    for each in (running, listing, verifying, forgetting, deleting, accepting):
        each.add_argument("archive", type=arguments.url, metavar="URL", help="location of the archive")
    running.epilog = RUN_EPILOG
    verifying.epilog = VERIFY_EPILOG
    accepting.epilog = ACCEPT_EPILOG
    defaults = RetentionPolicy()
    running.add_argument(
        "--node", type=_address, action="append", default=[], metavar="HOST:PORT",
        help="another node (of any shard) to try if the first one is down at startup; may be repeated",
    )  # fmt: skip
    running.add_argument(
        "--keep-days", type=arguments.integer(0, 36_500), default=defaults.keep_days, metavar="DAYS",
        help="delete the objects that a restore of the last DAYS days does not need (default: 0, keep all)",
    )  # fmt: skip
    running.add_argument(
        "--snapshot-every", type=arguments.seconds, default=defaults.snapshot_every_s, metavar="SECONDS",
        help="maximum time between two snapshots (default: %(default).0f)",
    )  # fmt: skip
    running.add_argument(
        "--interval", type=arguments.seconds, default=INTERVAL_S, metavar="SECONDS",
        help="time between two uploads (default: %(default).0f)",
    )  # fmt: skip
    running.add_argument("--once", action="store_true", help="upload what is committed now, and exit")
    running.add_argument("--json", action="store_true", help="write the log as JSON, one object on each line")
    backups.add_recipients(running)
    verifying.add_argument(
        "--latest",
        action="store_true",
        help="verify only from the second newest snapshot on, which is faster",
    )
    verifying.add_argument(
        "--max-age", type=arguments.seconds, metavar="SECONDS",
        help="fail if the newest archived write is older than this, in any shard",
    )  # fmt: skip
    for each in (listing, verifying, deleting, accepting):
        arguments.add_identities(each)
    arguments.add_quiet(verifying)
    backups.add_history(verifying, "verify only this history (default: all)")
    for each in (deleting, accepting):
        backups.add_history(each, "id of the history, as shown by `ironkv archive list`", required=True)
    deleting.add_argument("-y", "--yes", action="store_true", help="do not ask for confirmation")
    for each in (parser, listing, verifying, forgetting, deleting, accepting):
        arguments.add_json(each)
    for each in (running, forgetting):
        connection_options.add_options(each)


def _address(text: str) -> tuple[str, int]:
    if not text.rpartition(":")[0]:
        raise argparse.ArgumentTypeError("must have the form HOST:PORT")
    return connection_options.address(text)


def run(options: argparse.Namespace) -> int:
    endpoints = connection_options.endpoints_from(options)
    first = endpoints[0]
    keys = backups.recipients(options)
    seeds = [*endpoints, *(replace(first, host=host, port=port) for host, port in options.node)]
    bucket = Bucket(options.archive, create=True)
    options.askpass = False  # it has been asked
    policy = RetentionPolicy(options.snapshot_every, options.keep_days)
    context = first.context

    def renewed() -> ssl.SSLContext | None:
        nonlocal context
        try:
            context = connection_options.endpoints_from(options)[0].context
        except (Refused, OSError) as error:  # a renewal may have written only one of the files so far
            log.warning("cannot reload the TLS certificates, so the old ones stay in use: %s", error)
        return context

    def make_source(nodes: Sequence[Access], shard: str) -> Source:
        return Source(nodes, renewed, shard)

    choice = ClusterChoice(seeds, make_source, bucket.url)

    def uploaders_from(nodes: Sequence[Access]) -> Uploaders:
        made = Uploaders(Archive(bucket, recipients=keys), nodes, make_source, policy)
        made.source.cluster_id = choice.choose()
        return made

    log_format.begin("info", "json" if options.json else "text")
    uploaders = uploaders_from(seeds)
    if not policy.keep_days:
        log.info("this uploader never deletes old objects: use --keep-days to limit the size of the archive")
    if options.once:
        with closing(uploaders):
            uploaders.run_once()
        return 0
    is_terminated = threading.Event()

    def terminate() -> None:
        is_terminated.set()
        uploaders.stopping.set()

    on_termination(terminate)
    while not is_terminated.is_set():
        try:
            with closing(uploaders):
                if not choice.run_until_original_answers(uploaders, options.interval):
                    break
            uploaders = uploaders_from(seeds)
        except OtherCluster as change:
            # A restored cluster has taken the addresses. The archive decides whether it may continue there.
            log.warning("%s", change)
            is_terminated.wait(options.interval)
            uploaders = uploaders_from([change.node, *(each for each in seeds if each != change.node)])
    return 0


def delete(options: argparse.Namespace) -> int:
    found = backups.listed(options.archive, backups.identities(options))
    doomed = backups.named(found, options.history)
    objects = [*histories.deletions(found, doomed)]
    history = next((each for each in found if each.archive is doomed), History(doomed, doomed.catalog()))
    confirm(options, f"Delete {counted(len(objects), 'object')} of {backups.summary(history)}?")
    if doomed.side is not None:
        doomed.forget_end()
    for archive, name in objects:
        archive.bucket.delete(name)
    text = f"{options.archive}: deleted the history {history.id}"
    output.result(options, text, url=options.archive, history=history.id, objects=len(objects))
    return 0


def accept(options: argparse.Namespace) -> int:
    archive = backups.named(backups.listed(options.archive, backups.identities(options)), options.history)
    refusals = archive.catalog().refusals
    for refusal in refusals:
        archive.bucket.delete(refusal.name)
    text = (
        f"{options.archive}: confirmed that the history {options.history} is from the original cluster. "
        f"Removed {counted(len(refusals), 'marker')} of a refused upload; no backed-up data was deleted"
    )
    output.result(options, text, url=options.archive, history=options.history, refusals=len(refusals))
    return 0


def forget(options: argparse.Namespace) -> int:
    known = 0
    for nodes, url in _marks(connection_options.access_from(options), options.archive):
        with nodes.connect() as client:
            known += bool(client.call("IRONKV", "FORGET-ARCHIVE", url))
    if not known:
        raise Refused(
            f"this node does not track the archive {options.archive}: `ironkv doctor` lists the archives "
            "that it tracks"
        )
    text = (
        f"{options.archive}: the nodes no longer track this archive, unless an uploader writes to it again. "
        "No objects were deleted"
    )
    output.result(options, text, url=options.archive)
    return 0


def _marks(access: Access, url: str) -> Iterator[tuple[Access, str]]:
    """Yield a node of each shard, with the URL under which that shard knows an archive."""
    yield access, url
    with access.connect() as client:
        try:
            if status_of(client) is None:
                return
        except ErrorReply:  # the user may not ask
            return

    def make_source(seeds: Sequence[Access], shard: str) -> Source:
        return Source(seeds, lambda: access.context, shard)

    with closing(ShardFinder([access], make_source)) as finder:
        shards = finder.further_shards()
    log_of(first := make_source([access], ""))
    yield first.nodes[0], url
    for name, (seeds, history) in shards.items():
        if seeds:
            cluster_id = log_of(source := make_source(seeds, name), history)
            yield source.nodes[0], folder_of(url, name, cluster_id)


def _each_history(
    options: argparse.Namespace, found: Sequence[History], work: Callable[[History], dict[str, Any]]
) -> dict[str, Any]:
    """Call `work` for each history. Return the newest one's facts, plus all problems and all results."""
    results = []
    problems = []
    for history in found:
        origin = history.origin
        if not options.json and (len(found) > 1 or origin is not None):
            line(backups.summary(history))
        facts = work(history)
        if origin is not None:
            point = {"index": origin.entry, "time": shown_time(origin.time_ms)}
            facts["restored_from"] = {"cluster_id": origin.cluster_id, **point}
            facts["started"] = shown_time(origin.continued_ms)
        results.append(facts)
        prefix = f"history {history.id}: " if len(found) > 1 else ""
        problems += [prefix + problem for problem in facts["problems"]]
    return {**results[-1], "problems": problems, "histories": results}


def _each_shard(history: History, work: Callable[[Archive, Catalog], dict[str, Any]]) -> dict[str, Any]:
    """Call `work` for each shard's folder. Return the first shard's facts, with the others in "shards"."""
    facts = work(history.archive, history.catalog)
    for name, archive, catalog in history.shards:
        facts.setdefault("shards", []).append({"shard": name, **work(archive, catalog)})
        facts["problems"] += (f"{name}: {problem}" for problem in facts["shards"][-1]["problems"])
    return facts


def show(options: argparse.Namespace) -> int:
    found = backups.listed(options.archive, backups.identities(options))
    facts = _each_history(options, found, lambda history: _each_shard(history, partial(_show, options)))
    if options.json:
        output.as_json(facts)
    return exit_status.FAILED if facts["problems"] else 0


def _show(options: argparse.Namespace, archive: Archive, catalog: Catalog) -> dict[str, Any]:
    problems = catalog.problems() + _divergence(archive, catalog)
    encrypts = bool(archive.description and archive.description.encrypted)
    is_encrypted = encrypts and not _begins_in_plain_text(archive, catalog)
    if not options.json:
        contents = f"{counted(catalog.objects, 'object')}, {size(catalog.size)}"
        if encrypts:
            contents += ", encrypted" if is_encrypted else ", the older ones in plain text"
        line(f"{archive.bucket.url}: cluster {archive.cluster_id or 'unknown'}, {contents}")
        rows = output.table("", "from", "to", ">first entry", ">last entry", ">snapshots")
        for one in catalog.ranges:
            times = shown_time(one.begin.time_ms), shown_time(one.end.time_ms)
            output.row(rows, *times, str(one.begin.entry), str(one.end.entry), str(len(one.snapshots)))
        output.report(rows) if catalog.ranges else line("nothing can be restored")
        _print_flaws(catalog, problems)
    return {**_facts(archive, catalog, problems), "encrypted": is_encrypted}


def _begins_in_plain_text(archive: Archive, catalog: Catalog) -> bool:
    """Return whether the oldest segment or readable snapshot is from before the encryption was turned on."""
    with suppress(FatalError, Missing):
        # A merged segment begins before the oldest snapshot, and stays when the snapshot before it expires.
        if catalog.segments and not archive.segment_frames(catalog.segments[0])[0].encrypted:
            return True
    for snapshot in (each for one in catalog.ranges for each in one.snapshots):
        with suppress(FatalError, Missing):  # it is corrupt, which `verify` reports, or has just expired
            return not archive.is_encrypted(snapshot)
    return False


def verify(options: argparse.Namespace) -> int:
    listed_s = time.time()  # ages count from the listing, because the verification may take hours
    found = backups.listed(options.archive, backups.identities(options))
    if options.history:
        wanted = backups.named(found, options.history)
        found = [each for each in found if wanted in (each.archive, *(one.archive for one in each.shards))]
    facts = _each_history(options, found, partial(_verify_history, options, listed_s))
    for problem in _outdated(facts, options.max_age):
        facts["problems"].append(problem)
        if not options.json:
            line(f"problem: {problem}")
    _check_lifecycle(found[0].archive.bucket)
    if options.json:
        output.as_json(facts)
    return exit_status.FATAL_ERROR if facts["problems"] else 0


def _check_lifecycle(bucket: Bucket) -> None:
    """Warn about a bucket that keeps all deleted objects. That is no problem for a restore."""
    if not lifecycle.is_versioned(bucket):
        return
    has_rule = lifecycle.removes_old_versions(bucket)
    if has_rule is None:
        output.note(
            "the bucket has versioning, and its lifecycle rules cannot be read. Make sure that one of them "
            f"removes old versions and delete markers ({lifecycle.GUIDE})"
        )
    elif not has_rule:
        output.warn(
            "the bucket has versioning, but no lifecycle rule that removes both old versions and delete "
            f"markers. Its size and the time of each listing grow for ever: add that rule ({lifecycle.GUIDE})"
        )


def _outdated(facts: dict[str, Any], max_age_s: float | None) -> Iterator[str]:
    """Yield a message for each folder in use whose newest write is too old. `facts` are the newest history's.

    Earlier histories and removed shards get no more writes, so their age does not matter.
    """
    if max_age_s is None:
        return
    in_use = facts.get("in_use", ())
    for each in (facts, *(shard for shard in facts.get("shards", ()) if shard["url"] in in_use)):
        age_s = each.get("write_age_seconds", inf)
        if age_s > max_age_s:
            yield (
                f"{each['url']} has no write of the last {duration(max_age_s)} (--max-age). Unless the "
                "cluster was idle, its uploads have stopped: run `ironkv doctor`"
            )
        elif age_s < -max_age_s:  # the check would pass until that time, even without any uploads
            yield (
                f"the newest write of {each['url']} is {_shown_age(age_s)}, so its age is unknown "
                "(--max-age). Check this machine's clock, and whether the cluster time is ahead "
                "(docs/repair.md#the-cluster-time-is-ahead)"
            )


def _shown_age(age_s: float) -> str:
    return duration(abs(age_s)) + (" in the future" if age_s <= -1 else "")


def _verify_history(options: argparse.Namespace, listed_s: float, history: History) -> dict[str, Any]:
    are_shards: list[bool] = []

    def work(archive: Archive, catalog: Catalog) -> dict[str, Any]:
        facts, is_shard = _verify(options, listed_s, archive, catalog)
        are_shards.append(is_shard)
        return facts

    facts = _each_shard(history, work)
    if any(are_shards) and not facts["problems"]:
        newest = {each.archive.log_url: each for each in history.shards}  # the last branch of each log
        _verify_together(
            options, replace(history, shards=[*newest.values()]), facts, first_is_shard=are_shards[0]
        )
    return facts


def _verify_together(
    options: argparse.Namespace, history: History, facts: dict[str, Any], *, first_is_shard: bool
) -> None:
    """Check that the newest points of all shards fit together, and add the result to `facts`."""
    try:
        with output.progress(options.quiet) as report:
            is_needed = first_is_shard or not restore_shards.has_given_up_shards(history, report)
            if is_needed:
                facts["newest"], facts["in_use"] = restore_shards.check_newest(history, report)
    except (Refused, OutOfReach) as error:
        facts["problems"].append(str(error))
        if not options.json:
            line(f"problem: {error}")
        return
    if not options.json:
        for each in facts.get("shards", ()):
            if each["ranges"] and each["url"] not in facts.get("newest", {}).values():
                line(
                    f"{each['url']}: an earlier history of {each['shard']}, which is restored only for a "
                    "time that you give with --at"
                )
        line("all shards together: ok" if is_needed else "the cluster no longer has shards: ok")


def _verify(
    options: argparse.Namespace, listed_s: float, archive: Archive, catalog: Catalog
) -> tuple[dict[str, Any], bool]:
    """Verify one archive, listed at the time `listed_s`. Return its facts, and whether it is a shard's."""
    manifest = None
    is_shard = False
    url = archive.bucket.url
    with output.progress(options.quiet) as report:
        verdict = verification.verify(archive, catalog, report, latest=options.latest)
        with verdict.noting(), TemporaryDirectory(prefix="ironkv-verify-") as folder:
            newest = sections_of_archive(archive, catalog, NEWEST)[-1]
            shard = NewShard("verify", {"node1": Path(folder) / "node1"}, newest)
            try:
                (written,) = write_shards([shard], report)
            except TooOld:  # the usual remedy does not help, because SAVE uploads nothing
                raise FatalError(
                    "this version of IronKV cannot restore the newest point, until the archive gets a "
                    "snapshot from the upgraded cluster. That takes up to archive.snapshot_every_s "
                    f"({OLD_DATA_GUIDE})"
                ) from None
            manifest = written.manifest
            is_shard = written.sharding is not None
    problems = verdict.problems + _divergence(archive, catalog)
    ages = {}
    if catalog.ranges:
        last = catalog.ranges[-1]
        for name, point in (("write", last.end), ("snapshot", last.snapshots[-1].point)):
            ages[f"{name}_age_seconds"] = round(listed_s - point.time_ms / 1000, 3)
    if not options.json:
        _print_flaws(catalog, problems)
        if verdict.too_old_until:
            line(
                f"not verified: only an older version of IronKV can restore a time before "
                f"{verdict.too_old_until} ({OLD_DATA_GUIDE})"
            )
        if problems or manifest is None:
            line(f"{url}: {counted(len(problems), 'problem')}")
        else:
            state_text = (
                f"entry {manifest.index:,}, {counted(manifest.keys, 'key')}, state {manifest.digest.hex()}"
            )
            line(f"{url}: ok; {state_text}")
            line(f"snapshots whose digest was reproduced by replaying the log: {verdict.compared}")
        if ages:
            write_age, snapshot_age = map(_shown_age, ages.values())
            line(f"age of the newest write: {write_age}; of the newest snapshot: {snapshot_age}")
    state = (
        {"index": manifest.index, "keys": manifest.keys, "digest": manifest.digest.hex()} if manifest else {}
    )
    replays = {"compared": verdict.compared}
    if verdict.too_old_until:
        replays["too_old_until"] = verdict.too_old_until.entry
    return {**_facts(archive, catalog, problems), **replays, **state, **ages}, is_shard


def _divergence(archive: Archive, catalog: Catalog) -> list[str]:
    """Return the problems of an archive that may have the writes of a copy of the cluster."""
    problems = [
        f"{refusal}. One of the two clusters was started from a copy of the other's disks. If the history "
        f"{archive.history_id} is from the original cluster, confirm it with `ironkv archive accept`. "
        "Otherwise remove it with `ironkv archive delete`. Until then, `ironkv restore` needs --history"
        for refusal in catalog.refusals[:1]
    ]
    if archive.side is not None:
        problems.append(
            f"{archive.bucket.url} is a mixture of different writes from a cluster and from a copy of its "
            f"disks. The history {archive.history_id} has the writes of one of them. Choose a history with "
            "`ironkv restore --history`, and remove the wrong one with `ironkv archive delete`"
        )
    return problems


def _print_flaws(catalog: Catalog, problems: list[str]) -> None:
    for before, after in catalog.gaps():
        line(
            f"gap: the writes between {before} and {after} were not uploaded, or have lost their snapshot, "
            "so no time in between can be restored"
        )
    for problem in problems:
        line(f"problem: {arguments.one_line(problem)}")


def _facts(archive: Archive, catalog: Catalog, problems: list[str]) -> dict[str, Any]:
    def span(begin: Point, end: Point) -> dict[str, Any]:
        return {
            name: {"index": each.entry, "time": shown_time(each.time_ms)}
            for name, each in (("from", begin), ("to", end))
        }

    return {
        "url": archive.bucket.url,
        "cluster_id": archive.cluster_id,
        "history": archive.history_id,
        "objects": catalog.objects,
        "bytes": catalog.size,
        "ranges": [{**span(one.begin, one.end), "snapshots": len(one.snapshots)} for one in catalog.ranges],
        "gaps": [span(*each) for each in catalog.gaps()],
        "problems": problems,
    }
