"""The work for a change of one user does not grow with the number of other users."""

import sys

import pytest

from ironkv.state.tables.users import User, Users


def lines_run(work):
    """Return how many lines of Python `work` runs, which measures it without a clock."""
    count = 0

    def trace(*_):
        nonlocal count
        count += 1
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(before)
    return count


@pytest.mark.parametrize("has_file", [False, True])
def test_a_transaction_that_creates_users_takes_linear_time(make_cluster, tmp_path, has_file):
    (tmp_path / "users.acl").write_text("user default on nopass ~* &* +@all\nuser app on >secret\n")
    cluster = make_cluster(1, server={"aclfile": str(tmp_path / "users.acl") if has_file else ""}).boot()
    client = cluster.elect().client()
    cluster.advance(500)

    def create(prefix, count):
        replies = client.ask("MULTI", *(f"ACL SETUSER {prefix}{n} on" for n in range(count)), "EXEC")
        assert replies[-1] == [b"OK"] * count

    create("a", 1)
    among_few = lines_run(lambda: create("b", 50))
    create("c", 1000)
    assert lines_run(lambda: create("d", 50)) < 1.5 * among_few


def test_the_total_size_follows_each_change():
    users = Users([User(b"a"), User(b"b", passwords=(b"0" * 64,))])
    copy = Users(users.values())
    users[b"a"] = User(b"a", passwords=(b"1" * 64, b"2" * 64))
    users[b"c"] = User(b"c")
    del users[b"b"]
    for each in (users, copy):
        assert each.size == sum(user.size for user in each.values())
    assert (users.take_changed(), users.take_changed()) == ({b"a", b"b", b"c"}, set())
