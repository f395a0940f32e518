"""The login of /metrics opens nothing that the Redis port keeps closed."""

import pytest

from ironkv.web.metrics_login import may_see_names
from tests.node.conftest import make_cluster  # noqa: F401

STRANGER = "console:10.0.0.9"


@pytest.fixture
def cluster(make_cluster):  # noqa: F811
    cluster = make_cluster(1).boot()
    client = cluster.elect("node1").client()
    assert client.ask("ACL SETUSER monitor on >secret +info") == [b"OK"]
    assert client.ask("ACL SETUSER anybody on nopass +info") == [b"OK"]
    return cluster


def test_a_user_without_a_password_sees_no_names(cluster):
    node = cluster.nodes["node1"]
    assert may_see_names(node, b"monitor", b"secret", STRANGER)
    assert not may_see_names(node, b"default", b"anything", STRANGER)
    assert not may_see_names(node, b"anybody", b"", STRANGER)


def test_guesses_are_logged_and_limited(cluster):
    node = cluster.nodes["node1"]
    assert node.client().ask("CONFIG SET limits.rate_limit_address_commands 3") == [b"OK"]
    for guess in (b"%d" % number for number in range(10)):
        assert not may_see_names(node, b"monitor", guess, STRANGER)
    (entry,) = node.features.authorizer.accounts.log.entries
    assert (entry.user, entry.count) == (b"monitor", 3)
    assert not may_see_names(node, b"monitor", b"secret", STRANGER)
    assert may_see_names(node, b"monitor", b"secret", "console:10.0.0.2")
    cluster.advance(1000)
    assert may_see_names(node, b"monitor", b"secret", STRANGER)
