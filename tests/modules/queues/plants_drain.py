"""Planted bugs in the order of refusals, which the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

DRAIN = "tests/modules/queues/test_drain.py"
RULE = "modules/queues/node/drain.py"

PLANTS = (
    Plant(
        "drain: a short queue is refused early",
        RULE,
        "return is_long(size, scarcity.capacity) and has_backlog",
        "return has_backlog",
        (f"{DRAIN}::test_a_short_queue_is_not_refused_early_and_gets_no_margin",),
    ),
    Plant(
        "drain: producers fill the margin",
        RULE,
        "return claim.role not in (JobRole.NEW, JobRole.NEW_OR_ADDED)",
        "return True",
        (f"{DRAIN}::test_a_short_queue_is_not_refused_early_and_gets_no_margin",),
    ),
    Plant(
        "drain: the turn of a dead worker never ends",
        RULE,
        "self._ends_s = now_s + TURN_S",
        "self._ends_s = now_s + 1e9",
        (f"{DRAIN}::test_in_the_second_half_of_the_margin_jobs_take_turns",),
    ),
    Plant(
        "drain: kept results take the whole margin",
        RULE,
        " or growth.must_pause(now_s):",
        ":",
        (f"{DRAIN}::test_kept_results_stop_their_own_queue_but_not_a_drain_that_frees_memory",),
    ),
    Plant(
        "drain: a restart grants another margin",
        "features/memory/headroom.py",
        "if self._limit is None and used <",
        "if False and used <",
        (f"{DRAIN}::test_workers_never_exceed_the_margin_even_after_a_restart",),
    ),
    Plant(
        "drain: workers take the reserve for deletes",
        "server/triage.py",
        "return self.scarcity.fill >= EXHAUSTED",
        "return False",
        (f"{DRAIN}::test_a_full_disk_drains_until_half_of_its_reserve_is_left",),
    ),
    Plant(
        "drain: added jobs stop their own queue",
        RULE,
        "self._has_added_jobs = True",
        "pass",
        (f"{DRAIN}::test_the_jobs_that_a_running_job_adds_do_not_stop_their_queue",),
    ),
    Plant(
        "drain: a pause is final",
        RULE,
        "elif now_s >= self.paused_until_s:",
        "elif False:",
        (f"{DRAIN}::test_one_large_result_stops_its_queue_only_for_seconds",),
    ),
    Plant(
        "drain: a bulk of added jobs uses up the margin",
        RULE,
        "size = sum(sum(map(len, args)) for _, args in requests)",
        "size = 0",
        (f"{DRAIN}::test_a_bulk_of_added_jobs_cannot_use_up_the_margin",),
    ),
    Plant(
        "drain: a producer passes for the worker whose connection it shares",
        RULE,
        "and not leading.shares_connection",
        "and True",
        (f"{DRAIN}::test_a_producer_does_not_pass_for_a_worker",),
    ),
)
