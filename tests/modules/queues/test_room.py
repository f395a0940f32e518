"""A full node hands out a job only together with room for the job's writes, and never stops for good."""

import pytest

from ironkv.admin.client.connection import encode
from ironkv.admin.diagnosis import node_checks
from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.modules.queues.node import watch
from ironkv.replication.disk import full_disks
from ironkv.storage import disk_space
from tests.modules.queues.full_shop import (
    JOB,
    LIMIT,
    MARGIN,
    OOM,
    error_of,
    for_each_library,
    free_space,
    make_shop,
    plan_large_snapshots,
    shop,
    small_machine,
)
from tests.modules.queues.models import RQ, SAQ, BullMQ, Celery, Dramatiq, Sidekiq, payload, words
from tests.modules.queues.watching import MINUTE, SECOND, fields, warnings

__all__ = ["make_shop", "shop"]


def fill_completely(shop, queue):
    shop.fill(queue)
    assert shop.add_sessions() == OOM
    assert shop.margin_used < 0.05


def use_up_the_room(shop, queue):
    """Take a job, and let sessions take all of its room."""
    assert shop.fetch(queue)
    shop.work(queue.reserve(0))
    return shop.add_sessions()


def drain(shop, queue, key="mail"):
    """Run all jobs of a list, and return the seconds for which the queue was held back."""
    paused_s = 0
    while shop.worker.ask(f"EXISTS {key}") == [1]:
        if not shop.run_job(queue, next(shop.numbers)):
            shop.cluster.advance(SECOND)
            paused_s += 1
            assert paused_s < 100, "the queue has stopped"
    return paused_s


# -- the room


@for_each_library
def test_a_job_opens_half_of_the_margin_to_every_write_for_any_time(shop, model):
    queue = model()
    fill_completely(shop, queue)
    assert shop.fetch(queue)
    shop.work(queue.reserve(0))
    shop.work(queue.finish(0))
    shop.cluster.advance(MINUTE + 10 * SECOND)
    shop.grow_to(LIMIT + MARGIN // 10)
    assert "takes no new jobs" in shop.add(queue, 10)
    assert shop.add_sessions() == OOM
    assert 0.45 < shop.margin_used < 0.6


@for_each_library
def test_a_job_may_add_jobs_to_another_queue_until_that_is_long(shop, model):
    queue, other = Celery("long"), model()
    shop.send(shop.producer, other.declare())
    fill_completely(shop, queue)
    shop.use_margin(0.1)
    assert OOM[1:] in shop.add(other, 10)
    assert shop.fetch(queue)
    assert not shop.add(other, JOB)
    assert "the queue mail takes no new jobs" in shop.add(other, 10)


def test_many_short_queues_take_no_room_from_their_drain(shop):
    queues = [Celery(f"tenant{number}") for number in range(300)]
    errors = [shop.add(queue, 10_000) for queue in queues]
    assert errors[-1]
    assert shop.fetch(queues[0])
    assert any(shop.add(queue, 10_000) for queue in queues[:40])
    assert shop.fetch(queues[1])


def test_a_long_queue_takes_no_room_although_its_backlog_is_a_small_part_of_the_data(shop):
    queue = Celery()
    shop.fill(queue, 3)
    shop.add_sessions()
    assert shop.fetch(queue)
    shop.grow_to(LIMIT + MARGIN // 10)
    assert "the queue mail takes no new jobs" in shop.add(queue, 10)


def test_the_results_of_prefetched_jobs_do_not_use_up_their_room(shop):
    queue = Celery()
    fill_completely(shop, queue)
    assert all(shop.fetch(queue) for _ in range(16))
    for number in range(16):
        assert shop.can_lock()
        shop.work(queue.finish(number, "STARTED")[-1:])
        shop.work(queue.finish(number, payload(number, 150_000))[-1:])
    assert not shop.fetch(queue)


def test_a_job_that_reports_its_progress_makes_no_further_room(shop):
    queue = Celery()
    fill_completely(shop, queue)
    assert shop.fetch(queue)
    for number in range(40):
        state = payload(number, JOB)
        shop.send(shop.worker, [queue.finish(0, state)[-1], words("PUBLISH", "celery-task-meta-0", state)])
        shop.add_sessions()
    assert shop.margin_used < 1


def test_the_results_of_another_broker_stay_within_the_margin(shop):
    fill_completely(shop, RQ())
    for number in range(40):
        shop.send(shop.worker, Celery().finish(number, payload(number, JOB))[-1:])
    assert shop.margin_used < 1.2


def test_only_a_fill_below_nine_tenths_closes_the_room(shop):
    queue = Celery()
    shop.fill(queue)
    assert shop.run_job(queue, 0)
    shop.cluster.advance(20 * SECOND)
    shop.grow_to(LIMIT + MARGIN // 10)
    shop.producer.ask("DEL mail")
    shop.cluster.advance(20 * SECOND)
    assert shop.add_sessions() == OOM
    assert shop.margin_used < 0.05


def test_a_drain_leaves_no_more_than_one_room_behind(shop):
    queue = Celery()
    fill_completely(shop, queue)
    use_up_the_room(shop, queue)
    shop.cluster.advance(20 * SECOND)
    while shop.used > LIMIT:
        assert shop.run_job(queue, next(shop.numbers))
    shop.cluster.advance(11 * SECOND)
    shop.add_sessions()
    assert shop.margin_used < 0.6


def test_eviction_does_not_close_the_room(shop):
    shop.producer.ask("CONFIG SET maxmemory-policy volatile-lru")
    queue = Celery()
    shop.fill(queue)
    shop.grow_to(LIMIT + 1)
    shop.use_margin(0.6)
    assert shop.fetch(queue)
    for number in range(3):
        assert shop.worker.ask(f"SET lock{number} 1 EX 60") == [b"OK"]
        shop.cluster.advance(300)


@pytest.mark.parametrize("model", [Celery, Dramatiq])
def test_each_prefetched_job_gets_a_portion_although_sessions_have_taken_the_room(shop, model):
    queue = model()
    fill_completely(shop, queue)
    assert all(shop.fetch(queue) for _ in range(4))
    for number in range(4):
        assert shop.add_sessions() == OOM
        shop.work(queue.finish(number))
        assert shop.can_lock()
    assert shop.margin_used < 0.9


def test_a_job_that_began_below_the_last_tenth_has_room_too(shop):
    queue = BullMQ()
    shop.fill(queue, 5)
    assert shop.fetch(queue)
    shop.work(queue.reserve(0))
    shop.cluster.advance(30 * SECOND)
    shop.grow_to(LIMIT + MARGIN // 5)
    assert shop.can_lock()


# -- where no room is left


@for_each_library
def test_jobs_wait_before_the_room_ends_and_go_on_after_a_pause(shop, model):
    queue = model()
    fill_completely(shop, queue)
    assert shop.fetch(queue)
    shop.grow_to(LIMIT + int(0.3 * MARGIN))
    assert not shop.fetch(queue, 1)
    assert shop.can_lock()
    shop.add_sessions()
    assert not shop.fetch(queue, 1)
    shop.work(queue.reserve(0))
    shop.work(queue.retry(0))
    shop.cluster.advance(15 * SECOND)
    assert shop.run_job(queue, 1)
    before = shop.margin_used
    shop.add_sessions()
    assert shop.margin_used > before + 0.45


@pytest.mark.parametrize("model", [Celery, RQ, Sidekiq, SAQ])
@pytest.mark.parametrize("has_room", [True, False])
def test_a_blocked_worker_is_woken_only_with_room(shop, model, has_room):
    long, queue = Celery("long"), model()
    shop.send(shop.producer, queue.declare())
    blocked = shop.leader.client()
    (request,) = queue.fetch(0)
    fill_completely(shop, long)
    if not has_room:
        use_up_the_room(shop, long)
    blocked.raw(encode([*request[:-1], b"0"]))
    shop.cluster.advance(200)
    assert not blocked.take()
    due = {
        Celery: queue.retry(0),
        RQ: [words("RPUSH", "rq:queue:mail", 1)],
        Sidekiq: [words("LPUSH", "queue:mail", Sidekiq().job(0, 10, retry_count=0))],
        SAQ: [words("RPUSH", "saq:mail:queued", 1)],
    }
    shop.work(due[model])
    (reply,) = blocked.take()
    assert (reply is not None) == has_room == shop.can_lock()
    assert shop.worker.call(b"LLEN", request[1]) == (not has_room)


def test_a_blocked_worker_gets_room_before_the_search_has_found_its_queue(shop):
    shop.add_sessions()
    blocked = shop.leader.client()
    blocked.raw(encode(words("BRPOP", "mail", 0)))
    shop.cluster.settle()
    shop.work(Celery().retry(0))
    assert blocked.take()[0][0] == b"mail"
    assert shop.can_lock()


def test_in_the_last_tenth_a_client_of_a_plain_list_is_still_served_before_the_next_command(shop):
    shop.fill(Celery())
    blocked = shop.leader.client()
    blocked.raw(encode(words("BLPOP", "plain", 0)))
    shop.cluster.settle()
    shop.producer.raw(encode(words("LPUSH", "plain", "a")) + encode(words("LPOP", "plain")))
    shop.cluster.settle()
    assert (shop.producer.take(), blocked.take()) == ([1, None], [[b"plain", b"a"]])


def test_kept_results_stop_their_own_queue_but_not_a_drain_that_frees_memory(shop):
    keeping, freeing = BullMQ("reports"), Celery("mail")
    shop.fill(keeping, 25)
    fill_completely(shop, freeing)
    assert shop.fetch(keeping)
    for number in range(20):
        if shop.send(shop.worker, keeping.finish(number, payload(number, 30_000), fetches=1)) == 0:
            break
    assert 0.25 < shop.margin_used < 0.35
    assert shop.worker.ask("EXISTS bull:reports:active", "EXISTS bull:reports:wait") == [0, 1]
    for number in range(20, 200):  # the queue that keeps its results always asks first
        if shop.fetch(keeping):
            shop.work(keeping.finish(number, payload(number, 60_000)))
        if shop.worker.ask("EXISTS mail") == [0]:
            break
        shop.run_job(freeing, number)
        shop.cluster.advance(300)
    assert shop.worker.ask("EXISTS mail") == [0]
    assert shop.margin_used < 0.6


def test_more_queues_do_not_let_the_data_grow_faster(shop):
    queues = [Celery(f"mail{number}") for number in range(6)]
    for queue in queues:
        shop.fill(queue, 5)
    for _ in range(12):
        for queue in queues:
            shop.fetch(queue)
            shop.add_sessions()
        shop.cluster.advance(10 * SECOND)
    assert 1 < shop.margin_used < 2.2


def test_a_job_that_adds_jobs_without_end_leaves_room_for_the_other_jobs(shop):
    queue = Celery()
    shop.fill(queue)
    assert shop.fetch(queue)
    assert any(shop.add(queue, 20_000, parent_id="1") for _ in range(100))
    assert 0.8 < shop.margin_used < 0.9
    assert shop.can_lock()
    assert drain(shop, queue) < 30


def test_dramatiq_drains_the_jobs_of_a_job_whose_worker_holds_a_delayed_message(shop):
    queue = Dramatiq()
    shop.fill(queue, 2)
    shop.work([words("SADD", "dramatiq:__acks__.worker.mail.DQ", "later")])
    assert shop.fetch(queue)
    assert any(shop.add(queue, 20_000, process="worker") for _ in range(200))
    assert shop.margin_used < 0.9
    assert not shop.add(queue, 20_000, process="worker", created_ms=1), "the delayed message is due"
    shop.cluster.advance(20 * SECOND)
    assert shop.run_job(queue, 1)


def test_the_next_step_of_a_chain_passes_although_sessions_have_taken_the_room(shop):
    queue = Celery()
    fill_completely(shop, queue)
    use_up_the_room(shop, queue)
    for number in range(8):
        assert not shop.add(queue, 1_000, parent_id="1")
        shop.work(queue.finish(number))
        shop.add_sessions()


def test_a_bulk_of_added_jobs_cannot_use_up_the_margin(shop):
    queue = Sidekiq()
    shop.fill(queue)
    assert shop.fetch(queue)
    shop.use_margin(0.75)
    bulk = words("LPUSH", "queue:mail", *(queue.job(number, 1_000) for number in range(120)))
    assert "the queue mail takes no new jobs" in error_of(shop.send(shop.worker, [bulk]))
    assert not shop.add(queue, 1_000, shop.worker)


def test_a_queue_drains_after_keys_like_those_of_a_library_have_filled_the_margin(shop):
    queue = Celery()
    shop.fill(queue)
    while not error_of(shop.producer.call(*words("SET", f"arq:{next(shop.numbers)}", payload(0, 10_000)))):
        assert shop.margin_used < 1.2
    shop.cluster.advance(MINUTE)
    shop.work(queue.declare())
    assert drain(shop, queue) == 0


# -- failovers and restarts


@pytest.mark.parametrize("model", [Celery, Sidekiq])
@pytest.mark.parametrize("excess", [0.98, 1.1, 1.3, 2])
def test_a_queue_drains_after_a_restart_with_a_lower_limit(make_shop, model, excess):
    shop = make_shop(maxmemory=8 * LIMIT)
    queue = model()
    shop.fill(queue, 20)
    shop.grow_to(LIMIT + int(excess * MARGIN))
    shop.producer.ask(f"CONFIG SET maxmemory {LIMIT}")
    shop.restart()
    assert shop.add(queue)
    shop.work(queue.declare())
    assert drain(shop, queue, queue.fetch(0)[0][1].decode()) == 0


@pytest.mark.parametrize("share", [0.1, 0.6])
def test_a_running_job_keeps_its_room_through_a_failover(make_shop, share):
    shop = make_shop(3)
    queue = BullMQ()
    shop.fill(queue)
    shop.use_margin(share)
    assert shop.fetch(queue)
    shop.work(queue.reserve(0))
    shop.cluster.advance(20 * SECOND)
    shop.fail_over()
    assert shop.can_lock()


@pytest.mark.parametrize("model", [Celery, Sidekiq])
def test_the_first_job_of_a_drain_keeps_its_room_through_an_immediate_failover(make_shop, model):
    shop = make_shop(3)
    queue = model()
    fill_completely(shop, queue)
    shop.use_margin(0.1)
    assert shop.fetch(queue)
    shop.fail_over()
    assert shop.can_lock()


@pytest.mark.parametrize("size", [1, 3])
def test_a_running_job_keeps_its_room_through_a_restart_of_all_nodes(make_shop, size):
    shop = make_shop(size)
    queue = Celery()
    fill_completely(shop, queue)
    shop.use_margin(0.1)
    assert shop.fetch(queue)
    shop.restart()
    shop.cluster.advance(300)
    assert shop.can_lock()


def test_a_restart_opens_no_room_once_the_queue_is_gone(shop, monkeypatch):
    monkeypatch.setattr(watch, "UNUSED_MS", 0)
    shop.fill(Celery(), 1)
    shop.cluster.advance(20 * SECOND)
    shop.producer.ask("FLUSHALL")
    shop.cluster.advance(20 * SECOND)
    shop.add_sessions()
    shop.restart()
    assert not shop.can_lock()


def test_a_new_leader_judges_its_first_fetch_by_its_whole_log(shop):
    queue = Celery()
    shop.fill(queue)
    shop.use_margin(0.3)
    shop.restart()
    assert shop.fetch(queue)
    assert shop.can_lock()


def test_a_new_leader_inherits_the_room_of_a_job_that_nothing_shows_but_adds_none(make_shop):
    shop = make_shop(3)
    queue = Celery()
    fill_completely(shop, queue)
    assert shop.fetch(queue)
    shop.grow_to(LIMIT + int(0.3 * MARGIN))
    shop.cluster.advance(40 * SECOND)
    shop.fail_over()
    assert shop.can_lock()
    shop.add_sessions()
    assert shop.margin_used < 0.6


def test_a_failover_opens_no_room_while_the_workers_are_down(make_shop):
    shop = make_shop(3)
    fill_completely(shop, Celery())
    shop.cluster.advance(20 * SECOND)
    shop.fail_over()
    shop.cluster.advance(10 * SECOND)
    assert not shop.can_lock()


# -- the other limits


@for_each_library
def test_a_machine_that_is_full_before_maxmemory_refuses_in_the_same_order(make_shop, monkeypatch, model):
    shop = make_shop(maxmemory=8 * LIMIT)
    small_machine(monkeypatch, shop, LIMIT + MARGIN)
    queue = model()
    assert "the machine's memory is nearly full, and the queue mail takes no new jobs" in shop.fill(queue)
    assert shop.add_sessions() == "-OOM command not allowed: a node has too little free memory"
    assert -0.05 < shop.margin_used < 0.05
    assert all(shop.run_job(queue, number) for number in range(5))


def test_a_machine_without_a_queue_takes_writes_for_as_long_as_they_fit(make_shop, monkeypatch):
    shop = make_shop(maxmemory=8 * LIMIT)
    small_machine(monkeypatch, shop, LIMIT + MARGIN)
    shop.add_sessions()
    assert shop.margin_used > 0.9


def test_no_try_begins_at_the_end_of_the_machine(make_shop, monkeypatch):
    shop = make_shop(maxmemory=8 * LIMIT)
    small_machine(monkeypatch, shop, LIMIT + MARGIN)
    queue = Celery()
    shop.fill(queue)
    shop.add_sessions()
    for _ in range(2):
        use_up_the_room(shop, queue)
        shop.cluster.advance(MINUTE)
    assert not shop.fetch(queue)
    shop.work(queue.finish(0))
    text = dict(warnings(shop.leader))["filling queue"]
    assert "resumes when there is space again" in text
    assert text.endswith("or add memory")
    small_machine(monkeypatch, shop, LIMIT + 2 * MARGIN)
    assert drain(shop, queue) == 0


def test_added_jobs_leave_a_machine_enough_memory_for_the_drain(make_shop, monkeypatch):
    shop = make_shop(maxmemory=8 * LIMIT)
    small_machine(monkeypatch, shop, LIMIT + MARGIN)
    queue = Celery()
    shop.fill(queue)
    assert shop.fetch(queue)
    assert any(shop.add(queue, 5_000, parent_id="1") for _ in range(400))
    shop.cluster.advance(20 * SECOND)
    assert shop.fetch(queue)
    assert not shop.add(queue, 5_000, parent_id="1"), "the next step of a chain"
    assert drain(shop, queue) == 0


def test_a_disk_drains_although_other_nodes_take_the_space_for_its_next_snapshot(make_shop, monkeypatch):
    shop = make_shop(maxmemory=0)
    queue = Celery()
    shop.fill(queue, 20)
    plan_large_snapshots(monkeypatch)
    free_space(monkeypatch, shop, 64 + 240)
    assert not shop.can_lock()
    assert shop.fetch(queue)
    free_space(monkeypatch, shop, 64 + 40)
    assert shop.can_lock()
    assert drain(shop, queue) == 0


@pytest.mark.parametrize("is_shared", [True, False])
def test_nodes_that_share_a_disk_each_count_on_a_third_of_its_free_space(make_shop, monkeypatch, is_shared):
    if not is_shared:
        monkeypatch.setattr(full_disks, "disk_id", str)
    shop = make_shop(3, maxmemory=0)
    queue = Celery()
    shop.fill(queue, 5)
    plan_large_snapshots(monkeypatch)
    free_space(monkeypatch, shop, 64 + 600)
    assert ("the disk is nearly full, and the queue mail" in shop.add(queue)) == is_shared
    assert shop.can_lock()


def test_jobs_keep_their_room_while_the_last_reports_of_full_followers_still_count(make_shop, monkeypatch):
    monkeypatch.setattr(full_disks, "disk_id", str)
    shop = make_shop(3, maxmemory=0)
    queue = Celery()
    shop.fill(queue, 12)
    plan_large_snapshots(monkeypatch)
    free_space(monkeypatch, shop, 64 + 240, ["node2", "node3"])
    monkeypatch.setattr(disk_space, "free_bytes", lambda path: (64 + 600) << 20)
    for number in range(10):
        assert shop.run_job(queue, number)
        shop.cluster.advance(150)


def test_sessions_get_only_the_room_of_a_full_disk(make_shop, monkeypatch):
    monkeypatch.setattr(disk_space.DiskSpace, "reserve", 6 * MARGIN)
    shop = make_shop(maxmemory=0)
    queue = Celery()
    shop.fill(queue, 20)
    free_space(monkeypatch, shop, 5.5)
    before = shop.used
    assert use_up_the_room(shop, queue).startswith("-MISCONF")
    assert 0.4 < (shop.used + JOB - before) / MARGIN < 0.6
    assert not shop.fetch(queue)


def test_sessions_that_are_only_overwritten_get_one_room_while_no_snapshot_fits(make_shop, monkeypatch):
    monkeypatch.setattr(disk_space.DiskSpace, "reserve", 6 * MARGIN)
    monkeypatch.setattr(disk_space.DiskSpace, "for_snapshot", lambda *args: False)
    shop = make_shop(maxmemory=0)
    queue = Celery()
    shop.fill(queue, 20)
    free_space(monkeypatch, shop, 5.5)
    shop.cluster.advance(10 * SECOND)
    assert shop.fetch(queue)
    replies = [shop.producer.call(*words("SET", "session", payload(number, 10_000))) for number in range(100)]
    assert 45 < replies.count(b"OK") < 60
    assert drain(shop, queue) < 20, "the drain's own entries take no room"


@pytest.mark.parametrize("sessions", [0, 20])
def test_a_job_that_is_larger_than_the_room_keeps_it_when_it_is_reserved(make_shop, monkeypatch, sessions):
    monkeypatch.setattr(disk_space.DiskSpace, "reserve", 6 * MARGIN)
    shop = make_shop(maxmemory=0)
    queue = Celery()
    shop.fill(queue, 1)
    assert not shop.add(queue, 600_000)
    free_space(monkeypatch, shop, 5.5)
    assert shop.fetch(queue)
    shop.grow_to(shop.used + sessions * 10_000)
    assert shop.fetch(queue)
    shop.work([words("HSET", "unacked", 1, "[{" + payload(0, 600_000))])
    shop.cluster.advance(20 * SECOND)
    assert shop.can_lock()


def test_a_job_stays_in_its_queue_if_the_disk_would_refuse_its_reservation(make_shop, monkeypatch):
    monkeypatch.setattr(disk_space.DiskSpace, "reserve", 6 * MARGIN)
    shop = make_shop(maxmemory=0)
    queue = Celery()
    assert not shop.add(queue, 1_500_000)
    free_space(monkeypatch, shop, 4.2)
    assert not shop.fetch(queue)
    free_space(monkeypatch, shop, 5.9)
    assert shop.fetch(queue)
    shop.work([words("HSET", "unacked", 1, "[{" + payload(0, 1_500_000))])


def test_a_quota_refuses_in_the_same_order(make_shop):
    shop = make_shop(maxmemory=0)
    shop.leader.group.persistence.disk.space._quota = 8 * LIMIT
    queue = Celery()
    while not (error := shop.add(queue, 300_000)):
        shop.cluster.advance(300)
    assert error.endswith("Start workers, or raise disk.quota")
    usage = shop.leader.group.persistence.disk.usage
    assert usage.used + usage.saved < 8 * LIMIT, "the next snapshot would refuse the sessions"
    assert "disk.quota" in shop.add_sessions()
    assert drain(shop, queue) == 0


# -- the doctor


def findings(*nodes):
    found = node_checks.judge([NodeStatus(each.id, "", 0, fields(each, "everything")) for each in nodes])
    return [each.text for each in found] + [text for _, text in warnings(nodes[0])]


def test_the_doctor_names_the_sessions_and_advises_no_workers_that_would_get_no_job(make_shop):
    shop = make_shop(3)
    queue = Celery()
    shop.fill(queue, 10)
    shop.cluster.advance(20 * SECOND)
    shop.add_sessions()
    assert sum("Start workers" in text for text in findings(*shop.cluster.nodes.values())) == 3
    use_up_the_room(shop, queue)
    assert not shop.fetch(queue)
    texts = findings(*shop.cluster.nodes.values())
    assert not [text for text in texts if "workers" in text.lower()]
    assert texts[-1].startswith("the queue mail is paused, because the leader's memory is too full")
    assert 'and keys that begin with "session:" roughly 90%' in texts[-1]
    assert "(task_ignore_result in Celery)" in texts[-1]
    assert shop.add(queue).endswith("Delete keys that are not jobs, or raise maxmemory")


def test_the_doctor_says_that_other_data_refuses_the_jobs_of_a_short_queue(shop):
    shop.fill(Celery(), 1)
    shop.cluster.advance(20 * SECOND)
    shop.add_sessions()
    text = dict(warnings(shop.leader))["filling queue"]
    assert text.startswith("the leader's memory is full, and no backlog is the cause")
    assert '"session:"' in text


def test_the_doctor_does_not_name_a_single_key(shop):
    shop.fill(Celery(), 1)
    shop.cluster.advance(20 * SECOND)
    shop.work([words("SET", "token:secret", payload(0, LIMIT))])
    shop.cluster.advance(SECOND)
    assert "token" not in dict(warnings(shop.leader))["filling queue"]
