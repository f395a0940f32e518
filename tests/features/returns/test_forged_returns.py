"""A user who speaks the protocol of the proxy cannot have anything returned that it has not popped."""

import pytest

from ironkv.state.tables import sessions

pytestmark = pytest.mark.extended
FORGED = b"forged" * 50_000


class Guest:
    """A user with a session, who may only use the keys `mine:*`. An ordinary worker has popped `jobs`."""

    def __init__(self, make_cluster):
        self.cluster = make_cluster().boot()
        self.cluster.elect("node1")
        self.admin = self.cluster.leader().client()
        self.admin.ask("ACL SETUSER guest on >pw ~mine:* +@list", "RPUSH jobs a", "BLPOP jobs 0")
        self.client = self.cluster.leader().client()
        self.client.ask("AUTH guest pw", "RPUSH mine:b small")
        self.session = self.client.call(b"IRONKV", b"SESSION-OPEN")
        self.term = self.client.call(b"IRONKV", b"LEADER")[0]

    def run(self, lane, number, *requests):
        header = f"IRONKV SESSION-RUN {self.session.decode()} {self.term} {lane} {number} {len(requests)}"
        assert self.client.ask(header, *requests)[0] == b"OK"

    def have_returned(self):
        assert self.admin.call(b"IRONKV", b"SESSION-RETURN", self.session, b"0", b"1", b"guest") == b"OK"


def test_reply_held_for_an_earlier_use_of_the_ticket_is_not_returned(make_cluster, monkeypatch):
    monkeypatch.setattr(sessions, "KEPT_BYTES", 1 << 20)
    guest = Guest(make_cluster)
    guest.client.call(b"RPUSH", b"mine:a", b"jobs", FORGED)
    guest.run(0, 1, "LPOP mine:a 2")
    guest.run(0, 1, "BLPOP mine:b 0")
    for lane in range(1, 9):  # the session drops the reply of the BLPOP
        guest.client.call(b"RPUSH", b"mine:c", FORGED[:200_000])
        guest.run(lane, lane + 1, "LPOP mine:c")
    guest.have_returned()
    assert guest.admin.ask("LLEN jobs") == [0]


def test_reply_of_a_later_request_is_not_returned(make_cluster):
    guest = Guest(make_cluster)
    guest.client.ask("RPUSH mine:a jobs forged")
    guest.run(0, 1, "BLPOP mine:b 0", "LPOP mine:a 2")
    guest.have_returned()
    assert guest.admin.ask("LLEN jobs") == [0]
