"""A test must not pass with a recording that is missing or stale."""

import pytest

from tests import recording


def player_of(request: pytest.FixtureRequest, *requests: bytes) -> recording.Player:
    recorder = recording.Recorder()
    for each in requests:
        recorder.exchange(each, each.lower)
    return recording.Player(request.path, recorder.packed())


def ask_redis() -> bytes:
    raise AssertionError("a real Redis was asked")


def test_answers_come_from_the_recording(request: pytest.FixtureRequest) -> None:
    player = player_of(request, b"A", b"B")
    assert [player.exchange(each, ask_redis) for each in (b"A", b"B")] == [b"a", b"b"]
    player.check_all_used()


def test_a_missing_recording_fails_and_names_the_remedy(request: pytest.FixtureRequest) -> None:
    with pytest.raises(pytest.fail.Exception, match=r"tools/record tests/test_recording\.py"):
        recording.Player(request.path, None).exchange(b"A", ask_redis)


def test_another_request_fails(request: pytest.FixtureRequest) -> None:
    with pytest.raises(pytest.fail.Exception, match="but the recording has b'A'"):
        player_of(request, b"A").exchange(b"B", ask_redis)


def test_an_omitted_request_fails(request: pytest.FixtureRequest) -> None:
    with pytest.raises(pytest.fail.Exception, match="no longer sends b'A'"):
        player_of(request, b"A").check_all_used()
