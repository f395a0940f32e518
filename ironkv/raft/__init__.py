"""Raft consensus: keeps one replicated log on several nodes, and loses no entry while a majority survives.

Guarantees
    1. At most one leader per term.
    2. A committed entry is in the log of every later leader, at the same index.
    3. Every node applies the committed entries in the same order, without gaps, each once.
    4. A read that is granted at an index sees every write that was acknowledged before the read began.
    5. Writes continue while a majority of nodes can reach each other and their disks answer. After the loss
       of a leader, they resume within about two election timeouts.

    Guarantees 1 to 4 hold whatever the network, the disks and the schedulers do. The exception is a disk that
    forgets what it reported as durable. A disk may be lost as a whole if the node then starts with an empty
    directory and says so (`HardState.recovering`). Only one disk may be lost at a time: the next only after
    the node of the last one has recovered. Guarantee 4 also needs clocks whose *rates* agree within 11 %
    (reads.py). The time they show does not matter. Only guarantee 5 depends on good conditions.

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

    The caller, called the driver, gives each core its messages and the time, and does what `ready` asks for:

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
    `propose` appends an entry to the leader's log. The next `ready()` sends it to the followers and hands it
    to the leader's own journal at the same time. So each node waits for its own disk only. A follower replies
    once the entry is on its disk. The entry is committed when it is on the disks of a majority, which need
    not include the leader's. The next `ready()` returns it as committed.

    The core holds back each promise (a vote, "I have this entry") until `persisted` has reported the write
    that makes it true. So the driver may send every message at once, in any order. Only one write is in
    progress at a time. Whatever arrives meanwhile goes into the next write together, which makes many small
    writes cheap.

Vocabulary
    term            a numbered period with at most one leader (§5.1)
    commit          the highest index whose entry is final
    match           the highest index up to which a follower has the leader's log on disk
    round           a numbered broadcast of the leader. Replies repeat the number. This proves that the
                    follower still followed this leader when the round was sent
    lease           the time for which a majority's replies let the leader read without a further round
    stickiness      a node that heard from a leader less than an election timeout ago votes for no other node.
                    Leases rest on this
    hard state      term and vote. They are durable before any message leaves that depends on them
    recovering      of a node: it started with an empty directory and may have forgotten promises
    learner         a member without a vote: it receives the log, and no majority counts it (thesis §4.2.1)
    joint           of a configuration: it has old and new voters, and needs a majority of each (§6)
    needs snapshot  of a follower: it needs entries that are compacted away (`needs_snapshot`, §7)

    "§5.3" in a comment is a section of the paper (Ongaro & Ousterhout, In Search of an Understandable
    Consensus Algorithm, extended version). "thesis §6.4" is a section of Ongaro's dissertation.

Modules, in reading order
    messages          messages between nodes, and between the core and its driver
    config            limits, timeouts, and the errors that the core raises
    voters            majorities, and how votes count of a node that lost its disk
    configuration     the members of the cluster, and how they change (§6)
    log               the tail in memory, the journal behind it, and the progress of each stage
    persistent_state  term and vote, and the messages that wait until these are durable
    progress          the leader's view of one follower
    reads             rounds, leases, ReadIndex
    stickiness        the time in which a node votes for no other leader
    follower          how a follower accepts and acknowledges its leader's log
    election          the candidate's side of an election
    leader            state that exists only while a node leads
    term_limit        protection against terms that run out
    core              the rest: terms, votes, and `ready()`

Missing on purpose
    InstallSnapshot (§7): the node streams snapshots outside the core. The core names the followers that need
    one (`needs_snapshot`), keeps them from starting elections with heartbeats, and continues from a snapshot
    (`install`).
    Witnesses: two nodes cannot survive the loss of one.
    Batching: one proposal is one entry. The caller gathers commands before it proposes them.
    Retries: a proposal that is lost with its leader is not proposed again. The loss shows when another entry
    is committed at its index.
"""
