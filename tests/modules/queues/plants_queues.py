"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

WATCH = "tests/modules/queues/test_watch.py"

PLANTS = (
    Plant(
        "queues: an old binding proves that a worker of Celery was killed",
        "modules/queues/state/libraries/celery_workers.py",
        "if bindings <= leftovers or",
        "if not bindings or",
        ("tests/modules/queues/test_celery_workers.py",),
    ),
    Plant(
        "queues: a node takes its own subscribers for those of all nodes",
        "modules/queues/node/watch.py",
        "None if self.group.settings.redirects else self._patterns",
        "self._patterns",
        ("tests/modules/queues/test_celery_workers.py",),
    ),
    Plant(
        "queues: a search of many new keys keeps to the budget",
        "modules/queues/node/watch.py",
        "elif self._keys.is_behind():",
        "elif False:",
        (f"{WATCH}::test_a_search_of_many_new_keys_exceeds_the_budget_until_it_has_caught_up",),
    ),
    Plant(
        "queues: a search never catches up",
        "modules/queues/state/search.py",
        "        self._searched_keys = self._searching_keys\n",
        "",
        (f"{WATCH}::test_a_search_of_many_new_keys_exceeds_the_budget_until_it_has_caught_up",),
    ),
    Plant(
        "queues: a follower forgets the leader's ages",
        "modules/queues/node/watch.py",
        "if is_from_leader or sampled.sampled_ms > self._sampled.sampled_ms:",
        "if False:",
        (f"{WATCH}::test_ages_survive_a_failover_and_are_lower_bounds_after_a_restart_of_all_nodes",),
    ),
    Plant(
        "queues: a long queue that moves is stuck",
        "modules/queues/state/tracking.py",
        "return all(old in (0, new) for",
        "return all(True for",
        (f"{WATCH}::test_queues_that_move_pause_or_have_a_busy_worker_are_not_stuck",),
    ),
    Plant(
        "queues: a key of another shard counts as missing",
        "modules/queues/state/view.py",
        "            raise OnOtherShard\n",
        "            return None\n",
        (f"{WATCH}::test_a_queue_moves_with_its_slot_and_one_that_spans_shards_is_left_out",),
    ),
    Plant(
        "queues: any password shows the names in the metrics",
        "web/metrics_login.py",
        "if account is None or not node.features.authorizer.accepts(user, password):",
        "if False:",
        ("tests/modules/queues/test_tools.py",),
    ),
)
