"""Keys without a node, from which the decoders read as from a backup."""

import json
from pathlib import Path

from ironkv.modules.queues.cli.job_sources import stored_reader
from ironkv.modules.queues.state.jobs.decoders import JOBS_MAX, find_removal, list_jobs
from tests.state.commands.local import Local

RECORDING = Path(__file__).with_name("recorded.json")


class Keys(Local):
    def __init__(self, now_ms=1_800_000_000_000):
        super().__init__(now_ms)
        self.keyspace.advance(now_ms)

    @classmethod
    def of_shop(cls, place):
        """Return what the real library has left in the database of this queue."""
        recorded = json.loads(RECORDING.read_text())
        keys = cls(recorded["now_ms"])
        keys.index = place.db
        for db, *words in recorded["commands"]:
            if db == place.db:
                keys.call(*(each.encode("latin-1") for each in words))
        return keys

    def call(self, *words):
        reply = self.reply([each if isinstance(each, bytes) else str(each).encode() for each in words])
        assert not isinstance(reply, Exception), reply
        return reply

    def reader(self):
        return stored_reader(self.keyspace, self.index)

    def listing(self, place, stage="waiting", count=JOBS_MAX, dead=()):
        return list_jobs(self.reader(), place, stage, count, dead)

    def jobs(self, place, stage="waiting"):
        return [job.document(self.now_ms) for job in self.listing(place, stage).jobs]

    def removal(self, place, stage="waiting", position=0):
        """Return the script that removes one of the listed jobs."""
        handle = self.listing(place, stage).jobs[position].handle
        return find_removal(self.reader(), place, stage, handle).script()

    def contents(self):
        return {key: self.call("DUMP", key) for key in self.call("KEYS", "*")}
