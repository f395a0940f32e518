"""The table of popped keys: which pops may return, and its limits. `tests.features.returns` has its use."""

from ironkv.state.tables import popped_keys
from ironkv.state.tables.popped_keys import KEY_BYTES, PoppedKeys

JOBS = (0, b"jobs")
MAIL = (3, b"mail")


def sample() -> PoppedKeys:
    table = PoppedKeys()
    table.note_returned(table.count_pop(JOBS))
    table.count_pop(MAIL)
    table.note_emptied(MAIL, 5_000, 1_000)
    return table


def test_least_recently_popped_key_is_forgotten(monkeypatch):
    monkeypatch.setattr(popped_keys, "KEYS_BYTES", 2 * (KEY_BYTES + 4))
    table = PoppedKeys()
    numbers = [table.count_pop(key) for key in (JOBS, MAIL, JOBS, (0, b"next"))]
    assert table.may_return(numbers[0], JOBS, 0)
    assert not table.may_return(numbers[1], MAIL, 0)
    table.count_pop(MAIL)
    assert not table.may_return(numbers[1], MAIL, 0)  # the key may have been deleted in between


def test_pop_whose_return_was_forgotten_does_not_return_again(monkeypatch):
    monkeypatch.setattr(popped_keys, "RETURNED_MAX", 2)
    table = PoppedKeys()
    for _ in range(5):
        table.count_pop(JOBS)
    for number in (2, 4, 3):
        table.note_returned(number)
    assert [number for number in range(7) if table.may_return(number, JOBS, 0)] == [5]


def test_expiry_concerns_only_the_pops_before_the_key_was_emptied():
    table = PoppedKeys()
    old = table.count_pop(JOBS)
    table.note_emptied(JOBS, 5_000, 1_000)
    new = table.count_pop(JOBS)
    assert table.may_return(old, JOBS, 4_999)
    assert not table.may_return(old, JOBS, 5_000)
    table.note_emptied(JOBS, None, 6_000)
    assert not table.may_return(old, JOBS, 6_000)
    assert table.may_return(new, JOBS, 6_000)
