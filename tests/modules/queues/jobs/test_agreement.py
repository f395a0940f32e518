"""The table of queues and the list of jobs agree, on the recorded keys of each real library."""

import pytest

from ironkv.modules.queues.cli.listing import queues_in
from tests.modules.queues.jobs.stored import Keys
from tests.support.real_jobs import SHOPS


@pytest.mark.parametrize("library", SHOPS)
def test_each_figure_counts_the_jobs_that_it_leads_to(library):
    shop = SHOPS[library]
    keys = Keys.of_shop(shop.place)
    (queue,) = queues_in(keys.keyspace)
    assert queue.place == shop.place
    listed = {stage: len(keys.jobs(queue.place, stage)) for stage in shop.stages}
    counted = {stage: figure for stage in listed if (figure := getattr(queue.row, stage)) is not None}
    if counted.get("running") == 0:  # the table knows that the worker is dead, and counts its job as waiting
        listed["waiting"] += listed["running"]
        listed["running"] = 0
    assert counted.items() <= listed.items()
