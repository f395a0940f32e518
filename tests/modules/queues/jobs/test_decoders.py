"""Each library's decoder, on the recorded keys of the real library and on its special cases."""

import base64
import json
import pickle
import re
import zlib

import pytest

from ironkv.cli.__main__ import main
from ironkv.modules.queues.cli import job_sources
from ironkv.modules.queues.state.jobs.decoders import DECODERS, NoDecoder
from ironkv.modules.queues.state.jobs.job import STAGES
from ironkv.modules.queues.state.libraries import LIBRARIES
from ironkv.modules.queues.state.view import Place
from tests.modules.queues.jobs.stored import Keys
from tests.programs import ROOT
from tests.support.real_jobs import SHOPS

CELERY = Place("Celery", 0, b"mail", b"{shop}:", b":")


def column(jobs, field):
    return [job[field] for job in jobs]


@pytest.mark.parametrize("library", SHOPS)
def test_real_jobs_of_every_stage(library):
    shop = SHOPS[library]
    keys = Keys.of_shop(shop.place)
    for stage in STAGES:
        if stage not in shop.stages:
            with pytest.raises(NoDecoder, match=f"keeps no {stage} jobs"):
                keys.jobs(shop.place, stage)
            continue
        shop.check(stage, keys.jobs(shop.place, stage))
        assert not keys.jobs(shop.place._replace(name=b"other"), stage)
    if "failed" in shop.stages and library not in ("arq", "Dramatiq"):  # these store no traceback
        (job,) = keys.jobs(shop.place, "failed")
        assert any(each in job["traceback"] for each in ("orders.py", "bullmq_shop.mjs", "with_sidekiq.rb"))


def test_every_kind_of_queue_has_a_decoder():
    assert set(LIBRARIES) <= set(DECODERS)


def test_the_manual_shows_what_the_command_prints(monkeypatch, capsys):
    keys = Keys.of_shop(SHOPS["BullMQ"].place)
    keys.keyspace.advance(keys.now_ms + 180_000)
    monkeypatch.setattr(job_sources, "stored_keyspace", lambda options: keys.keyspace)
    for words in ("mail", "mail --failed"):
        assert main(["queues", *words.split(), "--from", "backup"]) == 0
        printed = re.sub(r" +\n", "\n", capsys.readouterr().out)
        assert f"$ ironkv queues {words}\n{printed}" in (ROOT / "docs/jobs.md").read_text(), printed


def test_list_of_taskiq():
    place = Place("Taskiq", SHOPS["Taskiq"].place.db, b"letters", detail=b"right")
    jobs = Keys.of_shop(place).jobs(place)
    assert column(jobs, "task") == ["orders.send_receipt"] * 2
    assert column(jobs, "arguments") == ["(1043, 'zoë@shop.test')", "(1044, 'zoë@shop.test')"]


def test_notes_say_what_holds_a_job():
    def notes(library, stage):
        return column(Keys.of_shop(SHOPS[library].place).jobs(SHOPS[library].place, stage), "note")

    assert notes("RQ", "waiting") == ["", "behind the rate limit smtp"]
    assert notes("Celery", "waiting") == notes("BullMQ", "waiting") == ["", "priority 6"]
    for library in ("RQ", "Dramatiq", "Sidekiq"):
        assert notes(library, "running")[0].startswith("worker ")
    keys = Keys.of_shop(place := SHOPS["BullMQ"].place)
    keys.call("DEL", "bull:mail:order-1042:lock")
    assert column(keys.jobs(place, "running"), "note") == ["stalled: no worker renews its lock"]


@pytest.mark.parametrize("library", ["BullMQ", "arq", "SAQ"])
def test_a_delayed_job_waits_once_it_is_due(library):
    place = SHOPS[library].place
    keys = Keys.of_shop(place)
    keys.now_ms += 3_700_000
    keys.keyspace.advance(keys.now_ms)
    assert not keys.jobs(place, "delayed")
    due = keys.jobs(place)[-1]
    assert "1045" in due["arguments"]


def message(body=b"", **headers):
    return {"body": base64.b64encode(body).decode(), "headers": headers, "properties": {"delivery_tag": "t"}}


def test_celery_covers_all_priorities_in_their_order():
    keys = Keys()
    for priority in (9, 0, 4, 1, 4):
        job = message(task=f"p{priority}", argsrepr="()", kwargsrepr="{'copy': True}")
        keys.call("LPUSH", f"{{shop}}:mail{f':{priority}' * bool(priority)}", json.dumps(job))
    assert column(keys.jobs(CELERY), "task") == ["p0", "p1", "p4", "p4", "p9"]
    assert keys.jobs(CELERY)[0]["arguments"] == "() {'copy': True}"
    assert keys.listing(CELERY, count=4).has_more
    assert not keys.listing(CELERY, count=5).has_more


def test_celery_hides_what_the_application_hides_and_decodes_bodies_without_a_summary():
    keys = Keys()
    old = pickle.dumps({"task": "old", "id": "7", "args": (1,), "kwargs": {"a": 2}})
    jobs = (
        message(b'[["secret"], {}, {}]', task="pay", argsrepr="(<hidden>)"),
        message(zlib.compress(old), compression="application/x-gzip"),
        message(b'[[1], {"a": 2}, {}]', task="of.node"),
        message(b"\xff plain kombu"),
    )
    keys.call("LPUSH", "{shop}:mail", *map(json.dumps, jobs), "no JSON")
    assert [(job["task"], job["arguments"]) for job in keys.jobs(CELERY)] == [
        ("pay", "(<hidden>)"), ("old", "(1, a=2)"), ("of.node", "(1, a=2)"), ("", r"\xff plain kombu"),
        ("", "no JSON"),
    ]  # fmt: skip


def test_celery_finds_held_jobs_through_their_exchange():
    keys = Keys()
    keys.call("SADD", "{shop}:_kombu.binding.direct", "post::mail", "mail::other")
    keys.call("SADD", "{shop}:_kombu.binding.topic", r"mail.#:^mail\..*?$:mail")
    addresses = ("", "mail"), ("", "other"), ("direct", "post"), ("direct", "mail"), ("topic", "mail.eu.1")
    for tag, (exchange, key) in enumerate((*addresses, ("topic", "sms.eu"))):
        keys.call(
            "HSET", "{shop}:unacked", tag, json.dumps([message(task=f"{exchange}/{key}"), exchange, key])
        )
        keys.call("ZADD", "{shop}:unacked_index", tag, tag)
    assert column(keys.jobs(CELERY, "running"), "task") == ["/mail", "direct/post", "topic/mail.eu.1"]


def test_rq_without_a_job_or_with_another_serializer():
    keys = Keys()
    place = Place("RQ", 0, b"mail", b"rq:")
    keys.call("RPUSH", "rq:queue:mail", "json", "own", "long", "gone")
    keys.call("HSET", "rq:job:json", "data", zlib.compress(b'["shop.a", null, [1], {"b": 2}]'))
    keys.call("HSET", "rq:job:own", "data", zlib.compress(b"\x01"), "description", "shop.b('x')")
    long = pickle.dumps(("shop.c", None, ([*range(9_999)], 2), {}))
    keys.call("HSET", "rq:job:long", "data", zlib.compress(long), "description", "shop.c([0, 1..., 2)")
    assert [(job["task"], job["arguments"], job["note"]) for job in keys.jobs(place)] == [
        ("shop.a", "(1, b=2)", ""), ("shop.b", "('x')", ""), ("shop.c", "([0, 1..., 2)", ""),
        ("", "", "its data is missing"),
    ]  # fmt: skip
    keys.call("ZADD", "rq:failed:mail", 5, "json", "+inf", "own")  # the first has expired
    keys.call("HSET", "rq:job:own", "exc_info", zlib.compress(b'  File "a.py"\n    f()\nOSError: one\ntwo\n'))
    assert [(job["id"], job["error"]) for job in keys.jobs(place, "failed")] == [("own", "OSError: one")]


def test_dramatiq_sorts_its_delayed_jobs_and_counts_due_ones_as_waiting():
    keys = Keys()
    place = Place("Dramatiq", 0, b"mail", b"dramatiq:")
    failure = 'Traceback (most recent call last):\n  File "a.py", line 1\n    f()\nOSError: closed\n'
    for name, seconds in (("late", 90), ("due", -5), ("soon", 30)):
        job = {"actor_name": name, "options": {"eta": keys.now_ms + seconds * 1000, "traceback": failure}}
        keys.call("HSET", "dramatiq:mail.DQ.msgs", name, json.dumps(job))
        keys.call("RPUSH", "dramatiq:mail.DQ", name)
    assert column(keys.jobs(place, "delayed"), "due_in_s") == [30, 90]
    assert [(job["task"], job["error"]) for job in keys.jobs(place)] == [("due", "OSError: closed")]


def test_sidekiq_8_with_active_job_and_retries():
    keys = Keys()
    place = Place("Sidekiq", 0, b"mail")
    job = {
        "class": "Sidekiq::ActiveJob::Wrapper", "wrapped": "ReceiptJob", "queue": "mail", "jid": "a",
        "args": [{"job_class": "ReceiptJob", "arguments": [7]}], "enqueued_at": keys.now_ms - 9_000,
    }  # fmt: skip
    failure = {"error_class": "IOError", "error_message": "closed", "failed_at": keys.now_ms - 4_000}
    now_s = keys.now_ms // 1000
    keys.call("ZADD", "retry", now_s + 20, json.dumps(job | failure), now_s, json.dumps(job | {"queue": "x"}))
    keys.call("ZADD", "schedule", now_s + 10, json.dumps(job))
    fields = "task", "arguments", "age_s", "due_in_s", "error"
    assert [[*map(each.get, fields)] for each in keys.jobs(place, "delayed")] == [
        ["ReceiptJob", "[7]", 9, 10, ""],
        ["ReceiptJob", "[7]", 4, 20, "IOError: closed"],
    ]


def test_each_consumer_group_has_its_own_jobs():
    keys = Keys()
    for number in range(1, 31):
        keys.call("XADD", "orders", f"{keys.now_ms - 5_000}-{number}", "order", number, "to", "zoë")
    for group in ("billing", "mail"):
        keys.call("XGROUP", "CREATE", "orders", group, 0)
    keys.call("XREADGROUP", "GROUP", "billing", "one", "COUNT", 12, "STREAMS", "orders", ">")
    keys.call("XDEL", "orders", f"{keys.now_ms - 5_000}-1")
    billing = Place("stream", 0, b"orders", detail=b"billing")
    assert column(keys.jobs(billing), "arguments") == [f"order={each} to=zoë" for each in range(13, 31)]
    assert set(column(keys.jobs(billing), "age_s")) == {5}
    notes = ["consumer one, delivery 1, its data is missing", *["consumer one, delivery 1"] * 11]
    assert column(keys.jobs(billing, "running"), "note") == notes
    assert len(keys.jobs(billing._replace(detail=b"mail"))) == 29
    assert not keys.jobs(billing._replace(detail=b"gone"), "running")


@pytest.mark.parametrize("end", ["left", "right", "min", "max"])
def test_plain_jobs_begin_at_the_end_from_which_workers_take(end):
    keys = Keys()
    is_list = end in ("left", "right")
    for number in range(300):
        keys.call(*(["RPUSH", "jobs"] if is_list else ["ZADD", "jobs", number]), f"job {number}")
    place = Place("list" if is_list else "sorted set", 0, b"jobs", detail=end.encode())
    wanted = [f"job {number}" for number in range(300)]
    assert column(keys.jobs(place), "arguments") == wanted[:: 1 if end in ("left", "min") else -1]
