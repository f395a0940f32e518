"""Single rules of the room for jobs, whose loss costs too little for a whole drain to show it."""

from types import SimpleNamespace

import pytest

from ironkv.server.job_room import JobRoom
from ironkv.server.scarcity import Scarcity
from ironkv.storage import disk_space
from tests.modules.queues.full_shop import LIMIT, MARGIN, free_space, make_shop, shop
from tests.modules.queues.models import Celery
from tests.modules.queues.watching import start_worker
from tests.support.virtual_cluster import VirtualClock

__all__ = ["make_shop", "shop"]


def measure(room, fill, **more):
    room.follow(Scarcity(fill, capacity=LIMIT, margin=MARGIN, **more))


@pytest.fixture
def now():
    return SimpleNamespace(ms=0.0)


@pytest.fixture
def room(now):
    with VirtualClock(lambda: now.ms).applied():
        yield JobRoom()


@pytest.mark.parametrize(
    ("fill", "is_evicting", "stays_open"), [(0.9, False, True), (0.89, False, False), (0.5, True, True)]
)
def test_the_room_closes_below_nine_tenths_unless_keys_are_evicted(room, fill, is_evicting, stays_open):
    measure(room, 1.0)
    assert room.hand_out("mail")
    measure(room, fill, is_evicting=is_evicting)
    measure(room, 1.2)
    assert room.takes_any_write == stays_open


def test_the_room_and_the_end_follow_the_data_up_in_a_try_and_down_in_a_drain(room, now):
    def passes_at(fill):
        measure(room, fill)
        return room.takes_any_write, room.takes_own_writes

    measure(room, 2.0)
    assert room.hand_out("mail")
    assert [passes_at(fill) for fill in (2.4, 2.7, 2.8)] == [(True, True), (False, True), (False, False)]
    now.ms += 10_000
    measure(room, 1.0)
    assert [passes_at(fill) for fill in (1.4, 1.9, 2.1)] == [(True, True), (False, True), (False, False)]


def test_a_try_begins_a_pause_for_the_other_queues(room):
    measure(room, 1.5)
    assert [room.hand_out(queue) for queue in ("mail", "news", "mail")] == [True, False, True]


def test_a_try_does_not_count_in_the_next_drain(room):
    measure(room, 2.0)
    assert room.hand_out("mail")
    measure(room, 0.5)
    measure(room, 1.5)
    assert not room.hand_out("mail")


def test_a_worker_can_start_beyond_the_end_of_the_margin(room):
    measure(room, 2.2)
    assert not room.takes_own_writes
    room.let_workers_start()
    assert (room.takes_any_write, room.takes_own_writes) == (False, True)


def test_a_result_without_a_queue_opens_no_room(shop):
    shop.cluster.advance(30_000)
    shop.add_sessions()
    shop.work(Celery().finish(0)[-1:])
    assert not shop.can_lock()


@pytest.mark.parametrize("sign", ["a shrinking queue", "a live Celery worker", None])
def test_a_job_that_no_key_shows_has_room_when_the_store_gets_full(shop, sign):
    queue = Celery()
    shop.fill(queue, 5)
    if sign == "a live Celery worker":
        start_worker(shop.cluster, shop.worker)
    shop.cluster.advance(30_000)
    if sign == "a shrinking queue":
        assert shop.fetch(queue)
    shop.cluster.advance(5_000)
    shop.add_sessions()
    assert (shop.margin_used > 0.45) == (sign is not None)


@pytest.fixture
def make_full_disk(make_shop, monkeypatch):
    def make(nodes):
        monkeypatch.setattr(disk_space.DiskSpace, "reserve", 6 * MARGIN)
        shop = make_shop(nodes, maxmemory=0)
        shop.fill(Celery(), 20)
        free_space(monkeypatch, shop, 5.5)
        return shop

    return make


def test_the_room_of_a_full_disk_counts_from_the_smallest_size_of_the_data(make_full_disk):
    shop = make_full_disk(1)
    assert all(shop.run_job(Celery(), number) for number in range(15))
    shop.cluster.advance(11_000)
    before = shop.used
    shop.add_sessions()
    assert 0.4 < (shop.used - before) / MARGIN < 0.6


def test_a_former_leader_with_a_full_disk_keeps_no_room_for_its_next_term(make_full_disk):
    shop = make_full_disk(3)
    assert shop.run_job(Celery(), 0)
    room = shop.leader.server.admission.triage.room
    assert room.is_open
    shop.cluster.elect("node2")
    shop.cluster.advance(1_500)
    assert not room.is_open
