"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import WHOLE, Plant

MEMBERS = (WHOLE,)
BACKLOG = ("tests/sim/test_whole.py::test_a_backlog_drains_through_failovers",)

PLANTS = (
    Plant(
        "a node does not ask for a restart after an exception in a timer",
        "replication/scheduler.py",
        "        self.internal_errors.add(work, error)",
        "        pass",
        (WHOLE,),
    ),
    Plant(
        "a batch without an entry ignores the entries in flight",
        "replication/writes/proposals.py",
        "            index = log.next_index\n",
        "            index = log.next_index if batch.unprepared or batch.decision else 0\n",
        (WHOLE,),
    ),
    Plant(
        "a start forgets a configuration that is not committed",
        "replication/disk/recovery.py",
        "            if entry.kind is EntryKind.CONFIG:  # a configuration takes",
        "            if entry.kind is EntryKind.CONFIG and entry.index <= known:  # a configuration takes",
        MEMBERS,
    ),
    Plant(
        "a start does not ask the snapshot for the members",
        "replication/disk/recovery.py",
        "        if manifest.membership[0]:\n",
        "        if False:\n",
        MEMBERS,
    ),
    Plant(
        "an installed snapshot does not say who the members are",
        "replication/wiring.py",
        "            if manifest.membership[0]:\n",
        "            if False:\n",
        MEMBERS,
    ),
    Plant(
        "a change of members is reported as done before it is committed",
        "replication/members/membership.py",
        "        return done(applied) and not applied.joint and rules == applied",
        "        return done(rules)",
        MEMBERS,
    ),
    Plant(
        "a node that lost its disk votes as if nothing had happened",
        "replication/disk/persistence.py",
        "        return bool(self.other_voters) or (self._settings.cluster.enabled and is_empty)\n",
        "        return False\n",
        (WHOLE,),
    ),
    Plant(
        "a reply is given twice",
        "replication/writes/in_flight.py",
        "            at += count\n",
        "            if len(self.batches) > 1:\n"
        "                owner.deliver(replies[at : at + count])\n            at += count\n",
        (WHOLE,),
    ),
    Plant(
        "commits are not flushed",
        "storage/lmdb_env.py",
        "max_dbs=len(tables), subdir=True, max_spare_txns=4,",
        "max_dbs=len(tables), subdir=True, max_spare_txns=4, sync=False,",
        (WHOLE,),
    ),
    Plant(
        "backlog: a leader refuses new jobs early only after it has sampled the queues",
        "modules/queues/node/drain.py",
        "max(self._backlog_bytes, 0 if",
        "max(0, 0 if",
        BACKLOG,
    ),
    Plant(
        "backlog: the writes of a job are refused together with other new data",
        "server/triage.py",
        "return None if self.room.takes_any_write else self._refusal",
        "return self._refusal",
        BACKLOG,
    ),
)
