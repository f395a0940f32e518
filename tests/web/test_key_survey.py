"""Survey of the keys for the console."""

from unittest.mock import Mock

import pytest

from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.web import key_survey
from ironkv.web.key_survey import KeySurvey, prefix_of


def filled() -> Keyspace:
    keyspace = Keyspace()
    for number in range(20_000):
        keyspace.database(0).set(b"%s:%d" % (b"session" if number % 4 else b"user", number), b"x" * 100)
    keyspace.database(3).set(b"alone", b"x" * 5_000)
    keyspace.database(0).set(b"big:1", b"x" * 1_000_000)
    return keyspace


def test_key_without_a_colon_has_its_leading_words_as_prefix() -> None:
    prefixes = {
        b"celery-task-meta-3f2a9c1e-0b7d-4e55-9a10-6c1f0d2e8b44": b"celery-task-meta-",
        b"celery-task-meta-abcdefab-beef-4e55-9a10-6c1f0d2e8b44": b"celery-task-meta-",
        b"_kombu.binding.celery": b"_kombu.binding.",
        b"user_17_cart": b"user_",
        b"rate-limit:user-a": b"rate-limit:",
        b"3f2a9c1e-0b7d": b"",
        b"celery": b"",
        b":1:page": b":1:",
    }
    assert {key: prefix_of(key) for key in prefixes} == prefixes


def test_hot_keys_come_first_and_a_part_is_projected_to_all() -> None:
    survey = KeySurvey()
    keyspace = filled()
    survey.scan_some(keyspace, [(0, b"big:1"), (0, b"deleted")])
    assert survey.biggest()[0][1:] == (0, b"big:1")
    while survey.progress < 0.2:
        survey.scan_some(keyspace, [])
    (_, sessions, size), *_ = [each for each in survey.prefixes() if each[0] == b"session:"]
    assert 10_000 < sessions < 20_000
    assert 200 * sessions < size < 400 * sessions


def test_complete_pass_is_exact_and_the_next_one_keeps_its_result() -> None:
    survey = KeySurvey()
    keyspace = filled()
    while survey.progress < 1:
        survey.scan_some(keyspace, [])
    counts = {name: keys for name, keys, _ in survey.prefixes()}
    assert counts == {b"session:": 15_000, b"user:": 5_000, b"big:": 1, b"": 1}
    assert [each[1:] for each in survey.biggest()[:2]] == [(0, b"big:1"), (3, b"alone")]
    survey.scan_some(keyspace, [])
    assert {name: keys for name, keys, _ in survey.prefixes()} == counts


def test_huge_slot_is_sampled(monkeypatch: pytest.MonkeyPatch) -> None:
    keyspace = Keyspace()
    for number in range(1_100):
        keyspace.database(0).restore(b"job:{queue}:%d" % number, b"v", None)
    bytes_of_key = Mock(return_value=50)
    monkeypatch.setattr(Database, "bytes_of_key", bytes_of_key)
    monkeypatch.setattr(key_survey, "SLOT_KEYS_MAX", 110)
    survey = KeySurvey()
    while survey.progress < 1:
        survey.scan_some(keyspace, [])
    assert survey.prefixes()[0][:2] == (b"job:", 1_100)
    assert bytes_of_key.call_count <= 110
