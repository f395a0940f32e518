"""The console passes only one job at a time through a script, during which the node does nothing else."""

import asyncio

import pytest

from ironkv.modules.queues.node.job_routes import JobsRequest, jobs
from ironkv.modules.queues.state.jobs.reader import STRING_MAX
from ironkv.modules.queues.state.view import Place
from ironkv.server.console_client import REPLY_MAX
from ironkv.web.replies import decode
from tests.modules.queues.jobs.stored import Keys

PLACES = {
    "RPUSH jobs {job}": Place("list", 0, b"jobs", detail=b"left"),
    "ZADD jobs {number} {job}": Place("sorted set", 0, b"jobs", detail=b"min"),
    "XADD jobs * job {job}": Place("stream", 0, b"jobs", detail=b"g"),
    "RPUSH d:jobs {number}; HSET d:jobs.msgs {number} {job}": Place("Dramatiq", 0, b"jobs", b"d:"),
}


@pytest.mark.parametrize("commands", PLACES)
def test_large_jobs_behind_small_ones_are_shortened_one_at_a_time(commands):
    keys = Keys()
    for number in range(8):
        job = f"{number}:" + "x" * (REPLY_MAX if number > 4 else 1)
        for command in commands.split(";"):
            keys.call(*(each.format(number=number, job=job) for each in command.split()))
    if PLACES[commands].kind == "stream":
        keys.call("XGROUP", "CREATE", "jobs", "g", 0)
    scripted = []

    async def run(words):
        wire = keys.ask(words)
        if words[0] == b"EVAL_RO":
            scripted.append(len(wire) // STRING_MAX)
        return decode(wire[:REPLY_MAX])

    listed = asyncio.run(jobs(run, JobsRequest(0, PLACES[commands])))["jobs"]
    assert [job["arguments"].removeprefix("job=")[0] for job in listed] == [*"01234567"]
    assert scripted == [1, 1, 1]
