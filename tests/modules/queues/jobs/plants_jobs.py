"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

JOBS = "modules/queues/state/jobs"
TESTS = "tests/modules/queues/jobs"

PLANTS = (
    Plant(
        "jobs: a dead worker's job is also listed as running",
        f"{JOBS}/decoders.py",
        'filterfalse(is_abandoned, found) if stage == "running" else found',
        "found",
        (f"{TESTS}/test_agreement.py::test_one_worker_lives_and_one_is_dead",),
    ),
    Plant(
        "jobs: a removal deletes the data of a job that a worker has just taken",
        f"{JOBS}/job.py",
        "if redis.call(unpack(first)) == 0 then return 0 end",
        "redis.call(unpack(first))",
        (f"{TESTS}/test_removal.py::test_nothing_changes_if_the_job_moves_just_before",),
    ),
    Plant(
        "jobs: a removal takes another huge job at the same index",
        f"{JOBS}/job.py",
        "or whole) ~= value then return 0 end",
        "or whole) == '' then return 0 end",
        (f"{TESTS}/test_removal.py::test_a_huge_job_is_known_by_its_ends",),
    ),
    Plant(
        "jobs: a removal leaves RQ's result behind",
        f"{JOBS}/rq.py",
        'b"%bresults:%b", b"%bexecutions:%b"',
        'b"%bexecutions:%b"',
        (f"{TESTS}/test_removal.py::test_nothing_of_the_job_is_left_and_all_others_stay",),
    ),
    Plant(
        "jobs: a compressed job is expanded whole",
        f"{JOBS}/payloads.py",
        "decompress(_beginning(data), STRING_MAX)",
        "decompress(data)",
        (f"{TESTS}/test_bounds.py::test_a_compressed_job_is_not_expanded",),
    ),
    Plant(
        "jobs: a search that was cut short counts as complete",
        f"{JOBS}/reader.py",
        "            self.is_complete = False\n            return False",
        "            return False",
        (f"{TESTS}/test_bounds.py::test_a_search_among_the_jobs_of_other_queues_stops_and_says_so",),
    ),
    Plant(
        "jobs: the console removes a job without a token",
        "modules/queues/node/job_routes.py",
        ", is_change=True)",
        ")",
        ("tests/web/test_queues_tab.py::test_jobs_can_be_seen_but_not_removed_without_a_token",),
    ),
)
