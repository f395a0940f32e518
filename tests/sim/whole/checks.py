"""Invariants that hold at every moment.

The checks examine the messages that leave a node, the contents of its disk, and the replies to clients. They
never rely on the node's own state, so they also find a node whose state is wrong.

Together with the modules of the clients, `membership` and `cycles`, the simulation checks these rules:

- Raft. A term has one leader. Leader completeness and log matching hold. Votes, terms and acknowledgements
  are on disk before they are sent. Committed entries are on a majority of the disks, and are never replaced.
  No leader is elected while the lease of another leader is valid.
- State. Every node applies the same log, once and in order, and each entry gives the same replies on all
  nodes. Snapshots at the same index have the same digest.
- Memory. The counted size equals a recount. When a process exits, none of its unused objects form a
  cycle.
- Clients. Each request gets exactly one reply. A node exits by itself only if its disk has failed.
- The proxy. Each write takes effect once and gets the reply of that execution, and BLPOP loses no element.
  UNKNOWN and closed connections are allowed only after a refused session or a failed effect, or if the seed
  has drawn a short timeout, a tiny limit for sessions, or clocks that are minutes apart.
- Secrets. No journal holds the reply of an administrative command, and only that reply is withheld.
- Members. An entry is committed on a majority of each set of voters that may be active at that time. Each
  committed configuration follows from the previous one. Nodes and snapshots use the members that the log
  has. OK means that the change has happened. A node that knows of its removal serves nothing.
"""

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from math import inf
from typing import TYPE_CHECKING, Any, Final
from unittest import mock
from zlib import crc32

from ironkv.errors import CommandError, FatalError, InvariantViolation, NotAvailable, OutOfSpace
from ironkv.features.forwarding.forwarder import Forwarder
from ironkv.features.forwarding.requests import ForwardedCommand
from ironkv.raft.configuration import Configuration
from ironkv.raft.messages import AppendReply, Entry, EntryKind, Message, Persist, TimeoutNow, Vote, VoteReply
from ironkv.raft.voters import majority
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.keyspace.observers import EVERY_KEY, Observer
from ironkv.state.keyspace.slot_codec import encode_globals, encode_slot
from ironkv.state.tables import sessions
from ironkv.state.tables.sessions import KEPT_MS
from ironkv.storage import codec
from tests.recount import RECOUNTED_EVERY, check_size
from tests.sim.checks import must
from tests.sim.describe import members as shown
from tests.sim.mirror import SCOPES, Mirror
from tests.sim.whole import membership
from tests.sim.whole.history import History
from tests.sim.whole.intruder import INTRUDER
from tests.sim.whole.lmdb import Disk
from tests.sim.whole.secret_replies import SECRET
from tests.sim.whole.subscribers import Messages
from tests.support import versions

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer, Process

Fact = tuple[int, int, int]
"""Kind, term and checksum of an entry's data."""
FIRST_USER: Final = b"founder"
"""Name of the user in the settings of the nodes, which no client changes."""


class Checks:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.log: list[Fact] = []
        """The committed log, as the first node applied it."""
        self.entries: list[Entry] = []
        """The same entries with their data."""
        self.committed_in: list[int] = []
        """For each entry the term of the first node that applied it: that of its commit, or a later one."""
        self.replies: dict[int, int] = {}
        """Checksum of the replies to the commands of an entry, from the first node that applied it."""
        self.expired_replies: dict[tuple[Any, ...], int] = {}
        """By ticket, the number of replies that had expired when a later one of their group was stored."""
        self.states: dict[int, bytes] = {}
        """Digest of the state at an index, from the snapshots."""
        self.configurations = [(0, Configuration(frozenset(cluster.founders)))]
        """Committed configurations, each with its index. Index 0 is the initial one."""
        self.newer: set[tuple[int, Configuration]] = set()
        """Later configurations that were active on any node, committed or not."""
        self.leaders: dict[int, tuple[str, int]] = {}
        self.transfers: set[int] = set()
        """Terms whose leaders have asked a successor to take over."""
        self.votes: dict[tuple[str, int], str] = {}
        """The candidate that got the vote, by voter and term.

        Each incarnation of a recovering node counts as a voter.
        """
        self.messages = Messages()
        self.history = History()
        storm = cluster.storm
        if storm.drift or storm.clocks_off:
            self.history.early_by = self.history.late_by = inf
        else:
            self.history.early_by = self.history.late_by = 200 + 4 * storm.delay + storm.late_by
        self.history.led_since = cluster.calm_from + 1000
        self.epochs: dict[bytes, int] = {}
        self.answered = 0
        self.has_refused_session = False
        """Whether a leader has refused a session for a reason that docs/guarantees.md lists."""
        self.has_withheld = False
        """Whether a node has applied an entry to a suspect state, whose replies it must not send."""
        self.outside: dict[str, float] = {}
        """Nodes that know of their removal, and the time at which they learned of it."""

    # -- start and stop of a process

    def watch(self, computer: Computer, process: Process) -> None:
        """Wrap methods of a process, to check what it applies and the results."""
        run = process.state_machine.run
        apply = process.proposals.in_flight.apply
        finish = process.persistence.snapshots.finish
        scope = self.cluster.knobs.chance("mirror").choice(SCOPES)
        if self.cluster.is_feed_history:
            # The copies from the feeds check all keys. Records must not depend on a node's observers.
            scope = ()
            if computer.life % 2:
                process.group.keyspace.observers.add(Observer(), keys=EVERY_KEY)
        mirror = Mirror(process.group.keyspace, scope)

        def watched_run(index: int, stamp_ms: int, items: Iterable[Any], receipts: Any = ()) -> list[Any]:
            program = list(items)
            replies = run(index, stamp_ms, program, receipts)
            mirror.check(f"{computer.name} at entry {index}")
            if index % RECOUNTED_EVERY == 0:
                check_size(process.group.keyspace)
            self._keeps_bounds(process, receipts)
            if self.cluster.user_edits is not None and (users := process.group.keyspace.tables.users):
                must(
                    FIRST_USER in users, f"after entry {index}, the cluster has users, but not the first one"
                )
                voters = len(process.group.machine.membership[1].voters)
                self.cluster.user_edits.check_adopted(users[FIRST_USER], index, voters)
            if self.cluster.user_edits is not None:
                self.cluster.user_edits.settings.check(process.group.keyspace.tables.cluster_settings, index)
            is_sound = self.cluster.planted or not process.state_machine.failed_effects
            must(is_sound, f"an effect of entry {index} fails on {computer.name}, whose state is right")
            self.has_withheld |= process.state_machine.suspect_index > 0
            said = [
                reply
                for item, reply in zip(
                    (each for each in program if type(each) is not int), replies, strict=True
                )
                if type(item) is list and item[0] not in (b"EXEC", b"EFFECTS")
            ]
            self._came_of(computer, index, stamp_ms, said)
            return replies

        def watched_apply(entry: Entry, not_done: Callable[[], NotAvailable]) -> None:
            self._applies(computer, entry)
            apply(entry, not_done)

        def watched_finish(manifest: Any, *, received: bool = False) -> None:
            self._stands(manifest.index, manifest.digest, computer.name)
            self.cluster.snapshots += 1
            finish(manifest, received=received)

        hashed = process.features.comparison.hashed
        refetch = process.persistence.refetch

        def watched_hashed(index: int, digest: bytes) -> None:
            self._stands(index, digest, computer.name)
            self.cluster.digests += 1
            hashed(index, digest)

        def watched_refetch(index: int) -> None:
            must(self.cluster.planted, f"{computer.name} gives up a state that is right")
            self.cluster.refetched += 1
            refetch(index)

        open_session = process.features.sessions.open

        def watched_open(done: Callable[[Any], None], *, user: bytes | None) -> None:
            def opened(reply: Any) -> None:
                self.has_refused_session |= user not in (None, INTRUDER) and isinstance(
                    reply, CommandError | OutOfSpace
                )
                done(reply)

            open_session(opened, user=user)

        process.features.sessions.open = watched_open  # type: ignore[method-assign]
        self.messages.watch(process)
        self.cluster.clocks.watch(computer, process)
        process.persistence.on_hashed = watched_hashed
        process.persistence.refetch = watched_refetch  # type: ignore[method-assign]
        process.state_machine.run = watched_run  # type: ignore[method-assign]
        if process.features.forwarding is not None:
            self._watch_resumed_runs(computer, process.features.forwarding.forwarder)
        process.proposals.in_flight.apply = watched_apply  # type: ignore[method-assign]
        process.persistence.snapshots.finish = watched_finish  # type: ignore[method-assign]

    def started(self, computer: Computer) -> None:
        """Check that a started node has recovered the committed entries on its disk."""
        assert computer.process is not None
        applied = computer.process.state_machine.applied
        must(applied <= len(self.log), f"{computer.name} recovers {applied}, which nobody has committed")
        self._rules_again(computer)
        self.members(computer)

    def refused(self, computer: Computer, reason: str) -> None:
        """Check that a node refuses to start only if its disk is damaged."""
        must(computer.disk.damaged > 0, f"{computer.name} does not start: {reason}")

    def stopped(self, computer: Computer, fault: FatalError) -> None:
        """Check that a node stops itself only for an exception, its disk, or an effect in an upgrade."""
        self.cluster.tell(f"{computer.name} stops itself: {fault}")
        must(not isinstance(fault, InvariantViolation), f"{computer.name} stops itself: {fault}")
        if self.cluster.exceptions.check_exit(computer, fault):
            return
        is_mixed = self.cluster.planted and self.cluster.upgrading and "runs another version" in str(fault)
        if is_mixed or self.is_outdated(computer, str(fault)):
            return
        must(computer.disk.failed > 0 or computer.disk.damaged > 0, f"{computer.name} stops itself: {fault}")

    def is_outdated(self, computer: Computer, reason: str) -> bool:
        """Return whether a node stops because it was not a member while the others were upgraded.

        Upgrade it then.
        """
        if "uses feature level" not in reason:
            return False
        must(self.cluster.changing and computer.level == versions.OLD, f"{computer.name} stops: {reason}")
        computer.level = versions.NEW
        return True

    # -- promises: each must be true when it is sent

    def writes(self, computer: Computer, persist: Persist) -> None:
        """Check that a journal write does not replace committed entries (J4), and holds no secret."""
        for entry in persist.entries:
            must(not SECRET.search(entry.data), f"{computer.name} writes a secret in entry {entry.index}")
        if persist.entries and persist.reset is None:
            first = persist.entries[0].index
            for entry in persist.entries[: max(0, len(self.log) - first + 1)]:
                held = codec_fact(computer.disk, entry.index)
                if held is not None and held == self.log[entry.index - 1]:
                    must(fact(entry) == held, f"{computer.name} replaces committed entry {entry.index}")

    def leaving(self, computer: Computer, message: Message) -> None:
        match message:
            case VoteReply(granted=True):
                self._vote(computer, message.term, message.to)
            case Vote():
                self._vote(computer, message.term, computer.name)
            case TimeoutNow():
                self.transfers.add(message.term)
            case AppendReply() if message.match is not None:
                hard = computer.promised()
                keys = computer.entries.keys
                base = base_of(computer.disk)
                last = codec.index_of(keys[-1]) if keys else base.index
                must(message.recovering or not hard.recovering, f"{computer.name} forgets that it is fresh")
                must(hard.term >= message.term, f"{computer.name} acks in a term it has not on disk")
                must(last >= message.match, f"{computer.name} acks {message.match} before it is durable")

    def _vote(self, computer: Computer, term: int, candidate: str) -> None:
        hard = computer.promised()
        must(
            (hard.term, hard.voted_for) == (term, candidate),
            f"{computer.name} votes in {term} before it is durable",
        )
        voter = f"{computer.name} of birth {computer.incarnation}" if hard.recovering else computer.name
        first = self.votes.setdefault((voter, term), candidate)
        must(first == candidate, f"{computer.name} votes for {first} and {candidate} in term {term}")

    # -- leaders

    def elected(self, computer: Computer) -> None:
        core = computer.core
        assert core is not None
        term = core.term
        who = (computer.name, computer.life)
        first = self.leaders.setdefault(term, who)
        must(first == who, f"two leaders in term {term}: {first}, {who}")
        log = core._log
        for index in range(max(1, len(self.log) - 30), len(self.log) + 1):  # leader completeness (§5.4.3)
            # A candidate may win late, when other leaders have already committed entries in higher terms.
            if log.first_index <= index and self.committed_in[index - 1] < term:
                held = log.slice(index, index, 1)[0] if index <= log.last_index else None
                must(
                    held is not None and fact(held) == self.log[index - 1],
                    f"{computer.name} leads term {term} without committed entry {index}",
                )
        for other in self.cluster.computers.values():
            if other is not computer and other.core is not None and other.core.term < term:
                holds = other.core.has_valid_lease(other.monotonic_ms())
                must(not holds, f"{computer.name} is elected while the lease of {other.name} holds")

    # -- the committed log

    def _applies(self, computer: Computer, entry: Entry) -> None:
        assert computer.process is not None
        index = entry.index
        now = fact(entry)
        machine = computer.process.state_machine
        must(index == machine.applied + 1, f"{computer.name} is given {index} after {machine.applied}")
        if index <= len(self.log):
            must(self.log[index - 1] == now, f"{computer.name} applies another entry {index}")
            return
        must(index == len(self.log) + 1, f"{computer.name} applies {index}, nobody has {len(self.log) + 1}")
        self.log.append(now)
        self.entries.append(entry)
        self.committed_in.append(computer.process.driver.core.term)
        if entry.kind is EntryKind.CONFIG:
            self._reconfigured(index, Configuration.decode(entry.data))
        holders = {name for name, each in self.cluster.computers.items() if has_held(each, index, now)}
        must(
            any(agrees(each, holders) for each in self.ruling()),
            f"entry {index} of term {entry.term} is committed on the disks of {sorted(holders)}",
        )

    # -- members

    def ruling(self) -> list[Configuration]:
        """Return the configurations that may be active on a node that has all committed entries."""
        return [self.configurations[-1][1], *(each for _, each in self.newer)]

    def configuration_at(self, index: int) -> tuple[int, Configuration]:
        """Return the newest configuration in the committed log up to an entry, with its index."""
        return next(each for each in reversed(self.configurations) if each[0] <= index)

    def _reconfigured(self, index: int, now: Configuration) -> None:
        before = self.configurations[-1][1]
        must(membership.step(before, now), f"{shown(before)} is followed by {shown(now)}")
        self.configurations.append((index, now))
        self.newer = {each for each in self.newer if each[0] > index}

    def members(self, computer: Computer) -> None:
        """Check the node's members after it has applied entries or changed its configuration."""
        process = computer.process
        assert process is not None
        core, (index, said) = process.driver.core, process.state_machine.membership
        at, committed = self.configuration_at(process.state_machine.applied)
        must(
            index == at and (not at or said == committed),
            f"{computer.name} takes {shown(said)} of {index} for the members, not {shown(committed)} of {at}",
        )
        if core._members.index > self.configurations[-1][0]:
            self.newer.add((core._members.index, core.configuration))
        if computer.name in committed.everybody | core.configuration.everybody:
            self.outside.pop(computer.name, None)
        else:
            self.outside.setdefault(computer.name, self.cluster.world.now)

    def _rules_again(self, computer: Computer) -> None:
        """Check that a started node uses the newest configuration on its disk, committed or not (§6)."""
        assert computer.process is not None
        if computer.disk.damaged:
            return  # the damaged record may be the configuration
        applied = computer.process.state_machine.applied
        table = computer.entries
        at, newest = self.configuration_at(applied)
        for key in reversed(table.keys):
            if codec.index_of(key) <= applied:
                break
            entry = codec.decode_entry(codec.index_of(key), table.values[key])
            if entry.kind is EntryKind.CONFIG:
                at = entry.index
                newest = Configuration.decode(entry.data)
                break
        rules = computer.process.driver.core.configuration
        must(
            not at or rules == newest,
            f"{computer.name} starts with {shown(rules)}, its log says {shown(newest)}",
        )

    def served(self, computer: Computer | None, asked_at: float) -> None:
        """Check a successful reply: a node that knows of its removal must not give one."""
        self.answered += 1
        if computer is not None and asked_at > self.outside.get(computer.name, inf):
            # The leader may be adding the node again, and the node does not know it yet.
            again = any(computer.name in each.everybody for each in self.ruling())
            must(again, f"{computer.name} serves, though it knows that it is no member")

    def _keeps_bounds(self, process: Process, receipts: Any) -> None:
        """Check the receipts of an entry, and the kept replies after it."""
        for _, _, _, user, _, first, forms in receipts:
            must(user != INTRUDER, "a run without a write has a receipt")
            must(first + len(forms) <= sessions.GROUP_MAX, "a run is not divided")
        must(
            process.group.keyspace.tables.sessions.bytes <= sessions.KEPT_BYTES,
            "kept replies exceed their limit",
        )
        manager = process.features.sessions
        if counted := manager._copied.by_group.keys():
            recorders = {client.recorder for client in manager._running().values()}
            must(
                counted <= recorders, "the replies of a request group that has ended still count as in flight"
            )

    def noting_kept_replies(self) -> AbstractContextManager[object]:
        """Return a context in which `expired_replies` is filled."""
        keep = sessions.Sessions.keep

        def noted(
            table: Any, ticket: Any, user: bytes, first: int, replies: Any, stamp_ms: int, *pop: Any
        ) -> None:
            group = table.newest(sessions.Ticket(*ticket))
            if group is not None and group.number == ticket[2] and stamp_ms >= group.stamp_ms + KEPT_MS:
                self.expired_replies[tuple(ticket)] = first  # a clock has jumped between the two
            keep(table, ticket, user, first, replies, stamp_ms, *pop)

        return mock.patch.object(sessions.Sessions, "keep", noted)

    def _watch_resumed_runs(self, computer: Computer, forwarder: Forwarder) -> None:
        """Check that a resumed run gets all its replies. The history shows whether they are the true ones."""
        resumed = forwarder._resumed
        knobs = self.cluster.knobs
        is_tight = knobs.concern("sessions", "receipts", "kept")

        def watched(forwarded: Any, run: Any, kept: Any) -> None:
            self.cluster.tell(f"{computer.name} resumes {run.ticket}: {kept}")
            expired = self.expired_replies.get(run.ticket, 0)
            is_whole = kept is not None and all(
                wire is not None or (isinstance(sent, ForwardedCommand) and sent.command.may_reveal_secret)
                for wire, sent in zip(kept[expired:], run.requests[expired:], strict=False)
            )
            state = forwarder._group.keyspace
            known = None if run.ticket is None else state.tables.sessions.newest(run.ticket)
            is_old = known is not None and state.stamp_ms >= known.stamp_ms + KEPT_MS  # a clock was far ahead
            may_lack = is_tight or is_old or self.cluster.planted
            must(is_whole or may_lack, f"{computer.name} lacks a kept reply: {kept}")
            resumed(forwarded, run, kept)

        forwarder._resumed = watched  # type: ignore[method-assign]

    def _came_of(self, computer: Computer, index: int, stamp_ms: int, replies: list[Any]) -> None:
        shown = [str(reply) if isinstance(reply, CommandError) else reply for reply in replies]
        what = crc32(repr((stamp_ms, shown)).encode())
        first = self.replies.setdefault(index, what)
        must(first == what, f"{computer.name} came to another result of entry {index} than others")

    def _stands(self, index: int, digest: bytes, name: str) -> None:
        """Check that the states of all nodes at the same index have the same digest."""
        first = self.states.setdefault(index, digest)
        must(first == digest or self.cluster.planted, f"{name} has another state at {index} than others")

    def same_state(self) -> None:
        """Check at the end that nodes with the same applied index have the same state."""
        ends: dict[int, int] = {}
        for computer in self.cluster.computers.values():
            if computer.process is not None:
                machine = computer.process.state_machine
                first = ends.setdefault(machine.applied, state_of(machine.keyspace))
                must(first == state_of(machine.keyspace), f"{computer.name} has another state than others")

    def logs_match(self) -> None:
        """Check that two logs with an entry of the same index and term are equal up to this entry (§5.3)."""
        disks = [computer.disk for computer in self.cluster.computers.values() if not computer.disk.damaged]
        for place, one in enumerate(disks):
            mine = one.journal(b"entries")
            for other in disks[place + 1 :]:
                theirs = other.journal(b"entries")
                same = False
                for key in reversed([key for key in mine.keys[-200:] if key in theirs.values]):
                    first = mine.values[key]
                    second = theirs.values[key]
                    if same:
                        must(
                            first[4:] == second[4:], "two logs agree on an entry, but not on those before it"
                        )
                    same = same or codec.term_of(first) == codec.term_of(second)
                    if same:
                        must(first[4:] == second[4:], "two entries of one index and term differ")


def agrees(configuration: Configuration, holders: set[str]) -> bool:
    """Return whether the holders are a majority of each set of voters."""
    sets = [each for each in (configuration.voters, configuration.outgoing) if each]
    return all(len(each & holders) >= majority(len(each)) for each in sets)


def fact(entry: Entry) -> Fact:
    return int(entry.kind), entry.term, crc32(entry.data)


def state_of(keyspace: Keyspace) -> int:
    """Return a checksum over the encoded slots that are not empty."""
    total = crc32(encode_globals(keyspace), keyspace.stamp_ms & 0xFFFFFFFF)
    for database in keyspace.used():
        total = state_of_database(keyspace, database.index, total)
    return total


def state_of_database(keyspace: Keyspace, index: int, total: int = 0) -> int:
    """Continue a checksum with the slots of one database."""
    for database in keyspace.used():
        for slot, values in enumerate(database.values if database.index == index else ()):
            if values:
                for part in encode_slot(values, database.deadlines[slot]):
                    total = crc32(part, crc32(b"%d/%d" % (index, slot), total))
    return total


def codec_fact(disk: Disk, index: int) -> Fact | None:
    """Return the fact of an entry as it is on a disk, or None."""
    record = disk.journal(b"entries").values.get(codec.key_of(index))
    if record is None:
        return None
    try:
        return fact(codec.decode_entry(index, record))
    except FatalError, ValueError:
        return None


def base_of(disk: Disk) -> codec.Base:
    record = disk.journal(b"node").values.get(b"base")
    return codec.decode_base(record) if record is not None else codec.Base()


def has_held(computer: Computer, index: int, what: Fact) -> bool:
    """Return whether the node has the entry on disk, or had it on a lost disk and is still recovering."""
    if computer.disk.damaged:
        return True  # the damage makes this unknown
    disks = [computer.disk, *(computer.lost if computer.lost and computer.promised().recovering else ())]
    return any(index <= base_of(disk).index or codec_fact(disk, index) == what for disk in disks)
