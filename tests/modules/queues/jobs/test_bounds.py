"""The decoders bear any content, run nothing, and need bounded time and memory."""

import base64
import gc
import json
import pickle
import random
import traceback
import tracemalloc
import zlib
from collections import OrderedDict
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ironkv.modules.queues.state.jobs import payloads, reader
from ironkv.modules.queues.state.jobs.decoders import DECODERS
from ironkv.modules.queues.state.jobs.payloads import TEXT_MAX, decoded, python_text
from ironkv.modules.queues.state.view import Place
from ironkv.resp.quoting import readable
from tests.modules.queues.jobs.stored import Keys
from tests.support.real_jobs import SHOPS

RQ = Place("RQ", 0, b"mail", b"rq:")
LIST = Place("list", 0, b"jobs", detail=b"left")


@dataclass
class Order:
    number: int


def rq_job(data):
    keys = Keys()
    keys.call("RPUSH", "rq:queue:mail", "a")
    keys.call("HSET", "rq:job:a", "data", data)
    return keys


def test_a_pickle_is_never_run(tmp_path):
    class Trap:
        def __reduce__(self):
            return Path.touch, (tmp_path / "ran",)

    data = pickle.dumps(("shop.mail", None, (Trap(),), {}))
    (job,) = rq_job(zlib.compress(data)).jobs(RQ)
    assert job["arguments"].startswith("(Path.touch(PosixPath(")
    assert not (tmp_path / "ran").exists()
    pickle.loads(data)
    assert (tmp_path / "ran").exists(), "the trap works"


@pytest.mark.parametrize("protocol", [4, 5])
@pytest.mark.parametrize(
    ("value", "text"),
    [
        ([None, True, -1.5, 2**70, "zoë\n", b"\xff", {"a": (1, 2)}], None),
        (Order(7), "Order(number=7)"),
        (Decimal("1.50"), None),
        (UUID(int=7), None),
        (date(2027, 1, 9), "date(2027, 1, 9)"),
        (
            datetime(2027, 1, 9, 8, 7, 6, tzinfo=UTC),
            "datetime(2027, 1, 9, 8, 7, 6, timezone(timedelta(0, 0, 0)))",
        ),
        (OrderedDict({1: 2}), "OrderedDict({1: 2})"),
        (10**9_000, "<an integer of 29898 bits>"),
    ],
    ids=lambda each: type(each).__name__,
)
def test_values_of_a_pickle(value, text, protocol):
    assert python_text(decoded(pickle.dumps(value, protocol))) == (text or repr(value))


def test_message_pack_is_decoded():
    assert python_text(decoded(msgpack.packb({"a": [1, "ë"]}))) == "{'a': [1, 'ë']}"


def test_a_pickle_that_refers_to_itself_ends():
    laughs = ("ha",)
    for _ in range(200):
        laughs = (laughs, laughs)
    endless = []
    endless += [endless] * 3
    for value in (laughs, endless):
        keys = Keys()
        for job in ({"task_id": "1", "task_name": "a"}, {"jid": "1", "class": "a"}):
            keys.call("RPUSH", "jobs", pickle.dumps(job | {"args": value}))
        assert [0 < len(job["arguments"]) <= TEXT_MAX + 1 for job in keys.jobs(LIST)] == [True, True]


def test_decoding_leaves_no_reference_cycle():
    order = Order(None)
    order.number = [order, {"self": order}]
    endless = {}
    endless["self"] = endless
    keys = rq_job(zlib.compress(pickle.dumps(("shop.mail", None, (order, endless, [[1]] * 2), {}))))
    gc.collect()
    (job,) = keys.jobs(RQ)
    assert gc.collect() == 0
    assert job["arguments"] == "(Order([…]), {…: …}, [[1], [1]])"


def test_a_compressed_job_is_not_expanded():
    keys = rq_job(zlib.compress(pickle.dumps(("shop.upload", None, (bytes(30 << 20),), {})), 1))
    keys.call("HSET", "rq:job:a", "description", "shop.upload(b'...)")
    tracemalloc.start()
    try:
        (job,) = keys.jobs(RQ)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert (job["task"], job["arguments"]) == ("shop.upload", "(b'...)")
    assert peak < 3 << 20


def test_a_huge_job_keeps_its_name_or_shows_its_size():
    keys = Keys()
    job = {"body": "A" * 900_000, "headers": {"task": "upload"}, "properties": {"delivery_tag": "t"}}
    keys.call("RPUSH", "jobs", json.dumps(job), "[" * 900_000, b"\x91" * 9_000)
    celery, nested, packed = keys.jobs(LIST)
    assert celery["task"] == "upload"
    assert nested["arguments"] == f"{'[' * TEXT_MAX}… (900,000 bytes)"
    assert packed["arguments"].endswith("\\x91… (9,000 bytes)")


ROWS = [{"id": number, "name": f"customer {number}"} for number in range(9_000)]


@pytest.mark.parametrize("padding", range(4))
@pytest.mark.parametrize("library", ["Sidekiq", "SAQ", "Dramatiq"])
def test_a_job_with_large_structured_arguments_is_found_and_named(library, padding):
    keys = Keys()
    rows = ["x" * 7 * padding, *ROWS]  # moves the cut
    if library == "Sidekiq":
        job = {
            "queue": "mail",
            "args": rows,
            "class": "a",
            "jid": "1",
            "error_class": "E",
            "tags": {"jid": 2},
        }
        keys.call("ZADD", "dead", 1, json.dumps(job))
    elif library == "SAQ":
        job = {"function": "a", "kwargs": {"rows": rows}, "key": "1", "error": "E", "status": "failed"}
        keys.call("SET", "saq:job:mail:1", json.dumps(job))
    else:
        job = {"actor_name": "a", "args": rows, "options": {"traceback": "E"}, "message_id": "1"}
        keys.call("ZADD", "dramatiq:mail.XQ", 1, "r")
        keys.call("HSET", "dramatiq:mail.XQ.msgs", "r", json.dumps(job))
    (listed,) = keys.jobs(SHOPS[library].place._replace(db=0), "failed")
    assert (listed["id"], listed["task"], listed["error"]) == ("1", "a", "E")
    assert "customer 0" in listed["arguments"]


@pytest.mark.parametrize("rows", [1_000, 9_000])
def test_a_failed_job_of_arq_with_large_arguments_is_found(rows):
    keys = Keys()
    for name, outcome in (("bad", ValueError("no")), ("good", ROWS)):
        result = {"f": "a", "a": (ROWS[:rows],), "et": 1, "s": name == "good", "r": outcome, "q": "arq:queue"}
        keys.call("SET", f"arq:result:{name}", pickle.dumps(result))
    listing = keys.listing(Place("arq", 0, b"arq:queue"), "failed")
    assert [(job.id, job.task, job.error) for job in listing.jobs] == [("bad", "a", "ValueError('no')")]
    assert listing.is_complete


@pytest.mark.parametrize(
    ("error", "beginning"),
    [
        (ExceptionGroup("tasks", [OSError("gone")]), "ExceptionGroup: tasks"),
        (ValueError("SQL " + "x" * 10_000), "ValueError: SQL x"),
        (ValueError("0x" + random.Random(1).randbytes(300_000).hex()), "ValueError: 0x"),
    ],
    ids=["group", "long", "huge"],
)
def test_the_error_begins_with_the_exception(error, beginning):
    with pytest.raises(type(error)) as raised:
        raise error
    text = "".join(traceback.format_exception(raised.value)).encode()
    keys = rq_job(b"")
    keys.call("ZADD", "rq:failed:mail", -1, "a")
    keys.call("XADD", "rq:results:a", "*", "exc_string", base64.b64encode(zlib.compress(text)))
    assert keys.jobs(RQ, "failed")[0]["error"].startswith(beginning)


@pytest.mark.parametrize("budget", ["ELEMENTS_MAX", "COMMANDS_MAX", "BYTES_MAX"])
def test_a_search_among_the_jobs_of_other_queues_stops_and_says_so(budget, monkeypatch):
    keys = Keys()
    for number in range(200):
        job = {"jid": str(number), "class": "a", "queue": "mail" if number in (0, 199) else "other"}
        keys.call("ZADD", "dead", number, json.dumps(job))
    place = Place("Sidekiq", 0, b"mail")
    whole = keys.listing(place, "failed")
    assert ([job.id for job in whole.jobs], whole.is_complete) == (["199", "0"], True)
    monkeypatch.setattr(reader, budget, {"ELEMENTS_MAX": 50, "COMMANDS_MAX": 2, "BYTES_MAX": 2_000}[budget])
    part = keys.listing(place, "failed")
    assert ([job.id for job in part.jobs], part.is_complete) == (["199"], False)


FIELDS = (
    "body", "headers", "properties", "delivery_tag", "task", "argsrepr", "eta", "priority", "args", "kwargs",
    "actor_name", "options", "traceback", "message_timestamp", "jid", "class", "wrapped", "queue", "payload",
    "failed_at", "error_backtrace", "f", "a", "k", "et", "function", "status", "error", "task_id",
    "task_name",
)  # fmt: skip
SCALARS = (
    st.none() | st.booleans() | st.floats() | st.integers() | st.just(10**400) | st.text(st.characters())
)
VALUES = st.recursive(
    SCALARS | st.just("mail"),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.sampled_from(FIELDS), inner),
    max_leaves=5,
)


def damaged(data, original):
    """Return other content for a string: any bytes, or its JSON with another value in one field."""
    match payloads.decoded(original):
        case dict(fields) | [dict(fields), *_] as whole if fields and data.draw(st.booleans()):
            maps = [fields, *(each for each in fields.values() if type(each) is dict and each)]
            chosen = data.draw(st.sampled_from(range(len(maps))))
            maps[chosen][data.draw(st.sampled_from([*maps[chosen]]))] = data.draw(VALUES)
            return json.dumps(whole).encode()
    at = data.draw(st.integers(0, len(original)))
    changed = st.binary(max_size=3).map(lambda new: original[:at] + new + original[at + 1 :])
    return data.draw(changed | VALUES.map(pickle.dumps) | VALUES.map(json.dumps).map(str.encode))


@pytest.mark.extended
@pytest.mark.parametrize("library", SHOPS)
@given(data=st.data())
def test_any_content_gives_printable_jobs(library, data):
    place = SHOPS[library].place
    keys = Keys.of_shop(place)
    for key in data.draw(st.sets(st.sampled_from(sorted(keys.call("KEYS", "*"))), min_size=1, max_size=4)):
        match keys.ask([b"TYPE", key])[1:-2] if data.draw(st.integers(0, 4)) else b"":
            case b"string":
                keys.call("SET", key, damaged(data, keys.call("GET", key)))
            case b"list":
                keys.call("LSET", key, 0, damaged(data, keys.call("LINDEX", key, 0)))
            case b"hash":
                field = data.draw(st.sampled_from(sorted(keys.call("HKEYS", key))))
                keys.call("HSET", key, field, damaged(data, keys.call("HGET", key, field)))
            case b"zset":
                score = data.draw(st.floats(allow_nan=False, allow_subnormal=False))
                keys.call("ZADD", key, score, damaged(data, keys.call("ZRANGE", key, 0, 0)[0]))
            case _:
                keys.call("SET", key, "of another type")
    for stage in DECODERS[place.kind]:
        for job in keys.jobs(place, stage):
            texts = [each for each in job.values() if type(each) is str]
            assert not any(ord(each) < 32 for each in "".join(texts).replace("\n", ""))
            assert json.dumps(job, ensure_ascii=False, allow_nan=False).encode()


def test_names_keep_valid_text_and_escape_the_rest():
    for name in ("büro", "счета", 'a"b', "`a`", "App\\Jobs\\new", "👩\u200d💻"):
        assert readable(name.encode()) == name
    assert readable(b"a\n\x1b\xff" + "\u202e\x85".encode()) == r"a\x0a\x1b\xff\xe2\x80\xae\xc2\x85"
    assert readable(rb"\x0a") == r"\x5cx0a"
