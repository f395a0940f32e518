"""A node that runs short refuses new jobs first, other new data next, and the work on existing jobs last."""

from itertools import count
from random import Random

import pytest

from ironkv.admin.client.connection import encode
from ironkv.admin.diagnosis import node_checks
from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.features.memory import headroom
from ironkv.modules.queues.node import drain
from ironkv.modules.queues.state.view import Place
from ironkv.state.commands.table import TABLE
from ironkv.state.slots import slot_of
from ironkv.storage import disk_space
from tests.modules.queues.models import MODELS, RQ, BullMQ, Celery, Sidekiq, payload, script, words
from tests.modules.queues.watching import MINUTE, SECOND, fields, warnings
from tests.modules.shards.node.conftest import first, second, shards
from tests.support.virtual_proxy import VirtualProxy

__all__ = ["first", "second", "shards"]

LIMIT = 2 << 20
JOB = 40_000
MARGIN = 1 << 20
OOM = "-OOM command not allowed when used memory > 'maxmemory'."
for_each_library = pytest.mark.parametrize("model", MODELS)


class Shop:
    """A cluster with a small memory, a producer and a worker."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.numbers = count()
        cluster.elect("node1")
        self.connect()

    def connect(self):
        self.leader = self.cluster.leader()
        self.producer = self.leader.client()
        self.worker = self.leader.client()

    @property
    def used(self):
        return self.leader.keyspace.settled_bytes()

    def send(self, client, commands, *, watches=False):
        """Return the reply to a command, or to the EXEC of several."""
        if not commands:
            return None
        if len(commands) > 1:
            commands = [*[words("WATCH", "key")] * watches, [b"MULTI"], *commands, [b"EXEC"]]
        client.raw(b"".join(map(encode, commands)))
        self.cluster.settle()
        replies = client.take()
        if len(replies) < len(commands):  # a fetch that is held back
            self.cluster.advance(150)
            replies += client.take()
        assert len(replies) == len(commands)
        return replies[-1]

    def add(self, queue, size=JOB, client=None, **more):
        """Return the error for a new job, or an empty text."""
        return error_of(self.send(client or self.producer, queue.add(next(self.numbers), size, **more)))

    def work(self, commands):
        assert not error_of(self.send(self.worker, commands))

    def fetch(self, queue, number=0):
        """Return whether the worker gets a job."""
        reply = self.send(self.worker, queue.fetch(number), watches=queue.watches)
        assert not error_of(reply)
        return reply != queue.nothing

    def fill(self, queue, jobs=100):
        """Add jobs until one is refused, and return its error."""
        self.send(self.producer, queue.declare())
        return next(filter(None, (self.add(queue) for _ in range(jobs))), "")

    def grow_to(self, size, key="session:{}"):
        while (left := size - self.used) > 0:
            number = next(self.numbers)
            value = Random(number).randbytes(min(left, 200_000))
            assert self.producer.call(b"SET", key.format(number).encode(), value) == b"OK"
        self.cluster.advance(200)

    def use_margin(self, share):
        self.grow_to(LIMIT + int(share * MARGIN), "celery-task-meta-kept{}")


def error_of(reply):
    return reply if isinstance(reply, str) else ""


@pytest.fixture
def make_shop(make_cluster, monkeypatch):
    monkeypatch.setattr(headroom, "MARGIN_MIN", MARGIN)
    return lambda size=1, **more: Shop(make_cluster(size, **{"maxmemory": LIMIT, **more}).boot())


@pytest.fixture
def shop(make_shop):
    return make_shop()


@pytest.mark.parametrize("declares", [False, True], ids=["push", "transaction"])
def test_next_job_is_refused_after_one_write_has_filled_the_last_tenth(shop, declares):
    queue = Celery("mail")
    assert not shop.fill(queue, jobs=8)
    shop.work([words("RPUSH", "catalog", *range(2_000))])
    shop.cluster.advance(1_000)
    shop.work([[b"RPUSH", b"catalog", Random(0).randbytes(int(0.95 * LIMIT) - shop.used)]])
    reply = shop.send(shop.producer, [*queue.add(99, 100), *queue.declare() * declares])
    assert "takes no new jobs" in error_of(reply)


def free_space(monkeypatch, shop, megabytes, names=None):
    def free_bytes(path):
        return int(megabytes * (1 << 20)) if names is None or path.name in names else 1 << 40

    monkeypatch.setattr(disk_space, "free_bytes", free_bytes)
    shop.cluster.advance(1_500)


# -- the last tenth


@pytest.mark.sweep
@for_each_library
@pytest.mark.parametrize("prefix", ["", "{shop}:"])
def test_jobs_are_refused_before_other_data_and_a_full_node_drains(shop, model, prefix):
    queue = model(prefix=prefix)
    error = shop.fill(queue)
    assert f"OOM command not allowed: the memory is nearly full, and the queue {prefix}mail takes no" in error
    assert error.endswith("Start workers, or raise maxmemory")
    assert 0.9 * LIMIT <= shop.used < 0.95 * LIMIT
    before = shop.leader.group.machine.applied
    assert shop.add(queue)
    assert shop.leader.group.machine.applied == before

    shop.grow_to(LIMIT + 100_000)
    assert shop.producer.ask("SET lock 1", "MULTI", "LPUSH list a", "DISCARD")[::2] == [OOM, OOM]
    assert "the memory is full, and the queue" in shop.add(queue)
    shop.work(queue.declare())
    for number in range(2):
        assert shop.fetch(queue, number)
        shop.work(queue.reserve(number))
        shop.work(queue.retry(number))
        shop.work(queue.finish(number))
        assert shop.add(queue)


@for_each_library
def test_a_short_queue_is_not_refused_early_and_gets_no_margin(shop, model):
    shop.fill(Celery("long"))
    short = model()
    shop.send(shop.producer, short.declare())
    assert [shop.add(short, 100) for _ in range(5)] == [""] * 5
    shop.grow_to(LIMIT + 1)
    assert OOM[1:] in shop.add(short, 100)


def test_a_long_queue_is_not_refused_early_while_backlogs_are_a_small_part_of_the_data(shop):
    shop.grow_to(int(0.93 * LIMIT))
    assert shop.fill(Celery()) == OOM
    assert shop.used > LIMIT


@pytest.mark.parametrize("gets_jobs", [True, False])
def test_the_backlogs_of_all_queues_count_together(shop, gets_jobs):
    large, small = Celery("large"), RQ("small")
    shop.fill(large, 30)
    shop.fill(small, 2)
    if not gets_jobs:
        shop.cluster.advance(30 * SECOND)
    shop.grow_to(int(0.91 * LIMIT))
    assert not gets_jobs or shop.add(large)
    assert "the queue small takes no new jobs" in shop.add(small)


def test_a_list_without_a_library_sees_the_limit_of_redis(shop):
    for number in count():
        if error := error_of(shop.producer.call(*words("LPUSH", "queue:mail", payload(number, JOB)))):
            break
        shop.cluster.advance(100)
    assert (error, shop.used > LIMIT) == (OOM, True)
    others = "LMOVE queue:mail taken LEFT LEFT", "SADD queues mail", "HSET rq:job:1 a b", "ZADD retry 1 a"
    assert shop.producer.ask(*others) == [OOM] * 4
    of_a_chat = (
        "RPUSH chat:1:unacked a",
        "HSET chat:unacked 1 a",
        'RPUSH queue:chat {"jid":"ann@example.org"}',
    )
    assert shop.producer.ask(*of_a_chat) == [OOM] * 3
    assert shop.producer.call(*script("return redis.call('incr', KEYS[1])", ["bull:mail:id"])[0]).startswith(
        OOM
    )


def test_other_data_with_the_prefix_of_a_library_gets_no_margin(shop):
    queue = RQ(prefix="shop:")
    shop.fill(queue)
    shop.grow_to(LIMIT + 1)
    assert shop.worker.ask("SET shop:session:1 a") == [OOM]
    assert "EXECABORT" in shop.send(shop.worker, [*queue.reserve(0), words("SET", "own", 1)])
    assert shop.worker.ask("EXISTS shop:wip:mail") == [0]


def test_a_cache_refuses_no_job_early(shop):
    shop.producer.ask("CONFIG SET maxmemory-policy allkeys-lru")
    assert not shop.fill(RQ(), 60)


def test_a_cache_in_another_database_does_not_hide_the_last_tenth(shop):
    assert (
        shop.producer.call(*words("CONFIG", "SET", "limits.maxmemory_policy_by_db", "3 allkeys-lru")) == b"OK"
    )
    shop.producer.ask("SELECT 3")
    shop.grow_to(int(0.95 * LIMIT), "page:{}")
    shop.producer.ask("SELECT 0")
    queue = Celery()
    while not (error := shop.add(queue)):
        shop.cluster.advance(200)
    assert "the memory is nearly full, and the queue mail takes no new jobs" in error
    assert 0.85 * LIMIT < shop.producer.ask("LLEN mail")[0] * JOB < 0.95 * LIMIT
    assert shop.producer.ask("SET session 1") == [b"OK"]


def test_a_pipeline_may_purge_the_queue_that_refuses_its_job(shop):
    queue = Celery()
    shop.fill(queue)
    shop.producer.raw(b"".join(map(encode, [words("DEL", "mail"), *queue.add(0, 10), *queue.add(1, 10)])))
    shop.cluster.settle()
    assert shop.producer.take() == [1, 1, 2]


def test_a_pipeline_of_jobs_is_refused_like_single_jobs(shop):
    queue = Celery()
    shop.fill(queue)
    shop.producer.raw(b"".join(encode(queue.add(number, 10)[0]) for number in range(20)))
    shop.cluster.settle()
    assert ["takes no new jobs" in each for each in shop.producer.take()] == [True] * 20


# -- jobs that are not new


def test_retries_due_jobs_and_the_jobs_of_running_jobs_are_not_new(shop):
    celery, sidekiq = Celery("a"), Sidekiq("b")
    shop.fill(celery, 20)
    shop.fill(sidekiq)
    shop.use_margin(0.1)
    assert shop.add(celery, 10)
    assert not shop.add(celery, 10, parent_id="1")
    assert not shop.add(celery, 10, redelivered=True)
    assert not shop.add(sidekiq, 10, enqueued_at=65.0)
    assert not shop.add(sidekiq, 10, retry_count=0)
    assert shop.add(sidekiq, 10), "its sender has not become a worker"
    # A delay of a few milliseconds does not show in the job, but the same connection has taken it.
    assert shop.add(sidekiq, 10, shop.worker)
    shop.work(script("return redis.call('zrem', KEYS[1], 'job')", ["schedule"], 1))
    assert not shop.add(sidekiq, 10, shop.worker)


def test_a_job_may_start_a_chord_and_store_its_result_under_any_prefix(shop):
    shop.fill(Celery())
    shop.use_margin(0.1)
    assert shop.worker.ask("SETEX celery-taskset-meta-1.s 86400 2") == [b"OK"]
    key = "shop-results:default:send:77d0e1cc-cbb4-45c8-b676-a2f0fabc16c8"  # of Dramatiq
    shop.work([words("DEL", key), words("LPUSH", key, 1)])
    shop.use_margin(0.9)
    assert shop.producer.ask("SETEX celery-taskset-meta-2.s 86400 2") == [OOM]


def test_a_job_that_may_come_from_a_running_job_gets_half_of_the_last_tenth(shop):
    queue = RQ()
    shop.fill(queue)
    assert shop.fetch(queue)
    assert not shop.add(queue, 10)
    shop.cluster.advance(MINUTE + SECOND)
    assert shop.add(queue, 10), "no worker runs"
    assert shop.fetch(queue)
    assert shop.fill(queue)
    assert 0.95 * LIMIT <= shop.used < LIMIT


@pytest.mark.parametrize("model", [BullMQ, RQ, Sidekiq])
def test_a_producer_does_not_pass_for_a_worker(shop, model):
    queue = model()
    shop.fill(queue)
    shop.use_margin(0.1)
    requests = {
        BullMQ: queue.fetch(0),  # a Queue and a Worker often share their connection
        RQ: [
            words("SET", "rq:clean_started_registry:mail", 1, "NX", "EX", 300),  # StartedJobRegistry.count
            words("ZADD", "rq:scheduler:scheduled_jobs", 1, 0),  # the package rq-scheduler
        ],
        Sidekiq: [words("ZADD", "dead", 1, Sidekiq().job(0, 10))],  # the button "Kill" of the web page
    }
    for request in requests[model]:
        assert not error_of(shop.send(shop.producer, [request]))
    assert "the queue mail takes no new jobs" in shop.add(queue, 10)


def test_a_long_job_may_still_add_a_job_on_the_connection_of_its_worker(shop):
    queue = RQ()
    shop.fill(queue)
    shop.use_margin(0.1)
    assert shop.fetch(queue)
    shop.cluster.advance(MINUTE + SECOND)
    assert not shop.add(queue, 10, shop.worker)


def test_a_job_that_adds_jobs_without_end_leaves_enough_margin_to_drain(shop):
    queue = Celery()
    shop.fill(queue)
    assert any(shop.add(queue, 20_000, parent_id="1") for _ in range(100))
    assert shop.used > LIMIT + MARGIN * 3 // 4
    assert shop.fetch(queue)
    shop.work(queue.reserve(0))


# -- the second half of the margin


@pytest.mark.parametrize("model", [each for each in MODELS if each is not Sidekiq])
def test_in_the_second_half_of_the_margin_jobs_take_turns(shop, model):
    queue = model()
    shop.fill(queue)
    shop.use_margin(0.2)
    assert [shop.fetch(queue, 0), shop.fetch(queue, 1)] == [True, True]
    shop.use_margin(0.65)
    assert not shop.fetch(queue, 2)
    shop.work(queue.reserve(0))
    shop.work(queue.finish(0))
    assert [shop.fetch(queue, 2), shop.fetch(queue, 3)] == [True, False]
    shop.cluster.advance(drain.TURN_S * SECOND)  # that worker has died
    assert shop.fetch(queue, 3)


@for_each_library
def test_at_the_end_of_the_margin_no_job_begins_and_a_popped_one_can_finish(shop, model):
    queue = model()
    shop.fill(queue)
    assert shop.fetch(queue)
    shop.use_margin(0.96)
    shop.cluster.advance(drain.TURN_S * SECOND)
    assert not shop.fetch(queue, 1)
    shop.work(queue.reserve(0))
    shop.work(queue.finish(0))


def test_kept_results_stop_their_own_queue_but_not_a_drain_that_frees_memory(shop):
    keeping, freeing = BullMQ("reports"), Celery("mail")
    shop.fill(keeping, 30)
    shop.fill(freeing)
    shop.cluster.advance(30 * SECOND)
    shop.use_margin(0.7)
    assert shop.fetch(keeping)
    for number in range(20):
        if shop.send(shop.worker, keeping.finish(number, payload(number, 15_000), fetches=1)) == 0:
            break
    assert shop.used < LIMIT + 0.85 * MARGIN
    assert shop.worker.ask("EXISTS bull:reports:active", "EXISTS bull:reports:wait") == [0, 1]
    assert not shop.fetch(keeping)
    ((subject, text),) = warnings(shop.leader)
    assert subject == "filling queue"
    assert text.startswith("the workers of the queue reports get no more jobs")
    assert "(removeOnComplete in BullMQ)" in text
    for number in range(8):
        assert shop.fetch(freeing)
        shop.work(freeing.finish(number))
    assert shop.fetch(keeping)


def test_the_jobs_that_a_running_job_adds_do_not_stop_their_queue(shop):
    queue = Celery()
    shop.fill(queue)
    shop.use_margin(0.7)
    for number in count():
        assert shop.fetch(queue)
        shop.work(queue.finish(number))
        if any(shop.add(queue, 30_000, parent_id="1") for _ in range(3)):
            break
    for number in range(8):
        assert shop.fetch(queue)
        shop.work(queue.finish(number))
    assert shop.used < LIMIT + 0.7 * MARGIN


def test_one_large_result_stops_its_queue_only_for_seconds(shop):
    queue = Celery()
    shop.fill(queue)
    shop.use_margin(0.8)
    assert shop.fetch(queue)
    shop.work(queue.finish(0, payload(0, 130_000)))
    assert not shop.fetch(queue)
    shop.cluster.advance(10 * SECOND)
    for number in range(8):
        assert shop.fetch(queue)
        shop.work(queue.finish(number))


def test_a_queue_that_keeps_adding_gets_ever_fewer_jobs():
    turns = drain.Turns()
    place = Place("BullMQ", 0, b"reports")
    jobs = 0
    for now_s in range(0, 7 * 86_400, 600):
        jobs += turns.take(place, 1.8 + 0.001 * jobs, now_s)
    assert 21 < jobs < 40


def test_a_bulk_of_added_jobs_cannot_use_up_the_margin(shop):
    queue = Sidekiq()
    shop.fill(queue)
    assert shop.fetch(queue)
    shop.use_margin(0.85)
    bulk = words("LPUSH", "queue:mail", *(queue.job(number, 1_000) for number in range(120)))
    assert "the queue mail takes no new jobs" in error_of(shop.send(shop.worker, [bulk]))
    assert not shop.add(queue, 1_000, shop.worker)
    assert shop.fetch(queue)


@pytest.mark.parametrize("share", [0.8, 0.97])
def test_workers_never_exceed_the_margin_even_after_a_restart(shop, share):
    def store_results():
        for _ in range(40):
            number = next(shop.numbers)
            shop.send(shop.worker, Celery().finish(number, payload(number, JOB)))

    shop.use_margin(share)
    shop.cluster.crash("node1")
    shop.cluster.boot().elect()
    shop.connect()
    store_results()
    assert LIMIT + 0.9 * MARGIN < shop.used < LIMIT + 1.05 * MARGIN


def test_a_new_leader_with_a_much_lower_limit_leaves_workers_their_margin(make_shop):
    shop = make_shop(3, maxmemory=8 * LIMIT)
    shop.cluster.nodes["node2"].settings.limits.maxmemory = LIMIT // 2
    shop.cluster.advance(2 * SECOND)
    queue = RQ()
    shop.fill(queue, 70)
    shop.cluster.crash("node1")
    shop.cluster.elect("node2")
    shop.connect()
    assert shop.add(queue)
    assert [shop.fetch(queue), shop.fetch(queue)] == [True, True]


def test_a_limit_below_the_data_leaves_workers_their_margin(make_shop):
    shop = make_shop(maxmemory=8 * LIMIT)
    queue = RQ()
    shop.fill(queue, 70)
    shop.producer.ask("CONFIG SET maxmemory 1mb")
    assert shop.add(queue)
    assert [shop.fetch(queue), shop.fetch(queue)] == [True, True]
    shop.work(queue.reserve(0))


# -- failovers and other ways to the leader


@pytest.mark.parametrize("way", ["proxy", "follower"])
def test_the_rule_holds_on_every_way_and_right_after_a_failover(make_shop, way):
    shop = make_shop(3, on_follower_write="forward")
    queue = RQ()
    shop.fill(queue)
    shop.use_margin(0.6)
    shop.cluster.crash(shop.leader.id)
    shop.cluster.elect("node2")
    shop.connect()
    connect = (
        VirtualProxy(shop.cluster, 7001).client if way == "proxy" else shop.cluster.nodes["node3"].client
    )
    shop.producer, shop.worker = connect(), connect()
    shop.cluster.advance(SECOND)
    assert "the queue mail takes no new jobs" in shop.add(queue)
    assert [shop.fetch(queue), shop.fetch(queue)] == [True, False]
    shop.work(queue.reserve(0))
    shop.work(queue.finish(0))
    assert shop.fetch(queue)


@pytest.mark.parametrize("names", [("mail", "bull:{shop}:"), ("{mail}", "bull:")])
def test_a_full_shard_drains_a_queue_whose_keys_do_not_begin_with_the_hash_tag(shards, first, second, names):
    queue = BullMQ(*names)
    slot = slot_of(b"bull:meta")
    shards.move(f"{slot}-{slot}", second)
    client = first.client()
    for request in (*queue.declare(), *queue.add(0, JOB)):
        assert not error_of(client.call(*request))
    first.ask(f"CONFIG SET maxmemory {JOB // 10}")
    shards.advance(2 * SECOND)
    assert client.ask("SET {mail} 1") == [OOM]
    assert client.call(*queue.fetch(0)[0]) == [b"0"]


# -- the disk


@for_each_library
def test_a_full_disk_drains_until_half_of_its_reserve_is_left(make_shop, monkeypatch, model):
    shop = make_shop(maxmemory=0)
    queue = model()
    shop.fill(queue, 10)
    free_space(monkeypatch, shop, 60)
    assert shop.producer.ask("SET lock 1")[0].startswith("-MISCONF the disk is nearly full: ")
    assert "MISCONF the disk is full, and the queue mail takes no new jobs" in shop.add(queue)
    shop.work([words("SCRIPT", "LOAD", "return 1")])
    assert shop.fetch(queue)
    shop.work(queue.reserve(0))
    shop.work(queue.retry(0))
    shop.work(queue.finish(0))
    free_space(monkeypatch, shop, 20)
    assert "MISCONF the disk is" in shop.send(shop.worker, queue.finish(1))
    assert not shop.fetch(queue, 1)
    assert shop.producer.ask("DEL key") == [0]


@pytest.mark.parametrize("names", [None, ("node2", "node3")])
def test_a_nearly_full_disk_refuses_only_jobs(make_shop, monkeypatch, names):
    shop = make_shop(3, maxmemory=0)
    queue = Celery()
    shop.fill(queue, 5)
    real = disk_space.DiskUsage.per_snapshot
    monkeypatch.setattr(
        disk_space.DiskUsage, "per_snapshot", property(lambda usage: real.fget(usage) + (100 << 20))
    )
    free_space(monkeypatch, shop, 64 + 265, ["node2"])
    assert not shop.add(queue), "the other two are a majority"
    free_space(monkeypatch, shop, 64 + 265, names)
    assert shop.add(queue).startswith(
        "-MISCONF the disk is nearly full, and the queue mail takes no new jobs"
    )
    assert shop.producer.ask("SET lock 1") == [b"OK"]
    free_space(monkeypatch, shop, 64 + 240, names)
    assert "MISCONF" in shop.producer.ask("SET lock 1")[0]
    assert shop.fetch(queue)
    shop.work(queue.reserve(0))
    free_space(monkeypatch, shop, 1_000)
    shop.cluster.advance(SECOND)
    assert not shop.add(queue)


# -- the doctor, and the cost


@pytest.mark.slow
def test_the_doctor_counts_the_time_until_jobs_are_refused(make_shop):
    shop = make_shop()
    queue = Celery()
    shop.grow_to(LIMIT // 2)
    shop.send(shop.producer, queue.declare())
    for _ in range(13):
        shop.fill(queue, 1)
        shop.add(queue, 10)
        shop.cluster.advance(MINUTE)
    text = dict(warnings(shop.leader))["filling queue"]
    minutes = int(text.partition("will be refused in about ")[2].split()[0])
    assert minutes < (LIMIT - shop.used) / JOB - 2
    shop.fill(queue)
    text = dict(warnings(shop.leader))["filling queue"]
    assert text.startswith("new jobs for the queue mail are refused, because the leader is short of memory")
    assert "Start or add workers" in text


@pytest.mark.parametrize("has_backlog", [True, False])
def test_the_doctor_advises_workers_before_deleting_keys(shop, monkeypatch, has_backlog):
    def check(subject):
        found = node_checks.judge([NodeStatus(shop.leader.id, "", 0, fields(shop.leader, "everything"))])
        (text,) = (each.text.lower() for each in found if each.subject == subject)
        before, deletes, _ = text.partition("delete keys")
        assert deletes
        assert ("start workers for the queue mail" in before) == has_backlog

    shop.fill(Celery(), 30 if has_backlog else 1)
    shop.grow_to(int(0.95 * LIMIT))
    shop.cluster.advance(30 * SECOND)
    check("memory")
    shop.grow_to(LIMIT + 1)
    check("writes")
    free_space(monkeypatch, shop, 60)
    check("writes")


def test_below_the_last_tenth_no_request_reaches_the_rule(shop, monkeypatch):
    for method in ("knows", "judge", "spares"):
        monkeypatch.setattr(drain.Drain, method, None)
    for model in MODELS:
        queue = model(model.__name__)
        assert not shop.fill(queue, 5)
        assert shop.fetch(queue)


def test_the_libraries_bear_any_request(shop):
    """Each request is one of a library, with other words in some places."""
    queues = [model(model.__name__) for model in MODELS]
    requests = []
    for queue in queues:
        shop.fill(queue, 2)
        requests += [*queue.add(0, 10), *queue.fetch(0), *queue.reserve(0), *queue.retry(0), *queue.finish(0)]
    vocabulary = [b"", b"0", b"1", *sorted({word for request in requests for word in request})]
    rule = shop.leader.server.admission.triage.rule.current
    chance = Random(1)
    known = 0
    for _ in range(4_000):
        args = [
            chance.choice(vocabulary) if chance.random() < 0.15 else each for each in chance.choice(requests)
        ]
        del args[chance.randrange(2, 20) :]
        command = TABLE.get(args[0])
        if command is not None and command.minimum <= len(args) <= command.maximum:
            known += rule.knows([(command, args)], 0)
            rule.judge(0, [(command, args)], 0, drain.Scarcity(1.8, False, LIMIT, MARGIN), may_hold=True)
    assert 1_000 < known < 3_000
