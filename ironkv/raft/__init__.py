"""Raft consensus: keeps one replicated log on several nodes, and loses no entry while a majority survives.

Guarantees
    1. At most one leader per term.
    2. A committed entry is in the log of every later leader, at the same index.
    3. Every node applies the committed entries in the same order, without gaps, each once.
    4. A read that the core allows sees every write that was acknowledged before the read began.
    5. Writes continue while a majority of nodes can reach each other and their disks answer. After the loss
       of a leader, they resume within about two election timeouts.

    Guarantees 1 to 4 hold however the network, the disks and the schedulers behave, as long as no disk loses
    data that it has reported as durable. A whole disk may be lost, provided that the node then starts with an
    empty directory and says so (`HardState.recovering`). Only one disk may be lost at a time: that node must
    have recovered before the next disk fails. Guarantee 4 also needs clocks whose *rates* agree within 11 %
    (reads.py), but the clocks need not show the same time. Only guarantee 5 depends on good conditions.

Design
    The core is a plain object without I/O. Messages, the time and disk reports go in. `ready()` returns what
    to send, write, apply and answer. The core never waits, reads no clock, and touches no disk or socket. Its
    random numbers come from a generator that the caller supplies, so the same inputs give the same outputs. A
    whole cluster therefore runs inside a test, in virtual time, from one seed (tests/sim), and a failure can
    be replayed.

    `now` is in milliseconds, from a clock that never jumps and keeps counting while the machine is suspended
    (CLOCK_BOOTTIME). It must not decrease from one call to the next.

Example
    The core works without the rest of IronKV. Here three cores use real journals, and a list is the network:

    >>> from pathlib import Path
    >>> from random import Random
    >>> from tempfile import TemporaryDirectory
    >>> from ironkv.raft.config import HardState, RaftConfig
    >>> from ironkv.raft.core import RaftCore
    >>> from ironkv.raft.messages import EntryKind, Role
    >>> from ironkv.storage.journal import Journal
    >>> folder = TemporaryDirectory()
    >>> journals = {name: Journal(Path(folder.name, name), map_size=1 << 24) for name in "abc"}
    >>> cores = {
    ...     name: RaftCore(RaftConfig(name, frozenset("abc")), HardState(), journal, Random(name), now=0)
    ...     for name, journal in journals.items()
    ... }

    The *driver* is the code that passes messages and the time to a core, and does what `ready` asks for:

    >>> network = []
    >>> def drive(start_ms, end_ms):
    ...     for now in range(start_ms, end_ms, 10):
    ...         while network:
    ...             message = network.pop(0)
    ...             cores[message.to].step(message, now)
    ...         for name, core in cores.items():
    ...             core.tick(now)
    ...             while ready := core.ready(now):
    ...                 network.extend(ready.messages)
    ...                 for entry in ready.committed:
    ...                     if entry.kind is EntryKind.BATCH:
    ...                         applied[name].append(entry.data)
    ...                 if ready.persist:
    ...                     journals[name].write(ready.persist)  # returns after the fsync
    ...                     core.persisted(ready.persist.mark, now)

    After two seconds the cores have elected a leader. All of them apply what that leader proposes:

    >>> applied = {name: [] for name in cores}
    >>> drive(0, 2_000)
    >>> (leader,) = (core for core in cores.values() if core.role is Role.LEADER)
    >>> entry = leader.propose(b"hello")
    >>> drive(2_000, 3_000)
    >>> applied
    {'a': [b'hello'], 'b': [b'hello'], 'c': [b'hello']}
    >>> for journal in journals.values():
    ...     journal.close()
    >>> folder.cleanup()

The path of a write
    `propose` appends an entry to the leader's log. The next `ready()` sends the entry to the followers and to
    the leader's own journal at the same time, so all disks write in parallel. A follower replies once it has
    the entry on disk. The entry is committed when it is on the disks of a majority, which need not include
    the leader. The next `ready()` then returns the entry as committed.

    Some messages are promises, such as a vote or "I have this entry". The core holds back each promise until
    `persisted` has reported the write that makes it true. So the driver may send every message immediately,
    in any order. Only one disk write is in progress at a time. Everything that arrives during that write goes
    into the next one, so many small entries share one fsync.

Vocabulary
    term            a numbered period with at most one leader (§5.1)
    commit          the highest index whose entry can no longer be lost or replaced
    match           the highest index up to which a follower has the leader's log on disk
    round           a numbered heartbeat of the leader. A reply repeats the number, which proves that the
                    follower still followed this leader after the heartbeat was sent
    lease           the time after a majority has answered a round, in which reads need no further round
    stickiness      the rule that a node does not vote within an election timeout of hearing from a leader.
                    Leases depend on this rule
    hard state      the term and the vote. They are on disk before any message that depends on them is sent
    recovering      a node that started with an empty directory, and so may have forgotten promises
    learner         a member that receives the log, but counts toward no majority (thesis §4.2.1)
    joint           a configuration that has old and new voters, and needs a majority of each (§6)
    spare           a follower that no majority needs, and that gets its entries with the heartbeats
    needs snapshot  a follower that needs entries which the leader has already compacted (§7)

    "§5.3" in a comment is a section of the paper (Ongaro & Ousterhout, In Search of an Understandable
    Consensus Algorithm, extended version). "thesis §6.4" is a section of Ongaro's dissertation.

Modules, in reading order
    messages          messages between nodes, and between the core and its driver
    config            limits, timeouts, and the errors that the core raises
    voters            majorities, and when the vote of a node that has lost its disk counts
    configuration     the members of the cluster, and how they change (§6)
    log               the newest entries in memory, and how far they are written, committed and applied
    persistent_state  term and vote, and the messages that wait until these are durable
    progress          the leader's view of one follower
    spares            which followers get each entry at once, and which only with the heartbeats
    delivery          when a leader steps down because its entries do not reach a majority
    reads             rounds, leases, ReadIndex
    stickiness        the time after a leader's message in which a node refuses to vote
    follower          how a follower accepts and acknowledges its leader's log
    election          the candidate's side of an election
    leader            state that exists only while a node leads
    term_limit        limits how fast messages can raise the term, so that terms never run out
    core              the rest: terms, votes, and `ready()`

Left out on purpose
    InstallSnapshot (§7): the node streams snapshots outside the core. The core only names the followers that
    need a snapshot (`needs_snapshot`), sends them heartbeats so that they start no election, and continues
    from a snapshot once it has arrived (`install`).
    Witnesses: a cluster of two nodes cannot survive the loss of one.
    Batching: one proposal is one entry. The caller collects commands before it proposes them.
    Retries: a proposal that is lost in a change of leader is not proposed again. The caller notices the loss
    when another entry is committed at the same index.
"""
