"""Commands that write a host into the log accept only host names and addresses."""

import pytest

from ironkv.admin.client.connection import encode
from ironkv.modules.migration.commands.follow import parse_follow
from ironkv.state.commands.cluster.raft import check_request

NO_HOSTS = [
    "$(id)", "`id`", "<script>", "a;b", "a'b", "-oProxyCommand", "a/b", "user@host", "host:6379", "＄(id)",
    "fe80::1%$(id)", "ü<b>", "a\u200bb",
]  # fmt: skip


def test_text_that_is_no_host_is_refused(cluster):
    client = cluster.leader().client()
    for host in map(str.encode, NO_HOSTS):
        for request in (
            [b"RAFT", b"ADD", b"x", host, b"1", b"2"],
            [b"IRONKV", b"FOLLOW", host, b"1"],
            [b"IRONKV", b"FOLLOW", b"redis", b"1", b"SENTINELS", b"main", b"0", host + b":1"],
        ):
            (reply, _) = client.raw(encode(request)).ask("PING")
            assert reply in (
                "-ERR host must be a name or an address",
                "-ERR an address must have the form host:port",
            ), request


@pytest.mark.parametrize(
    "host", ["db1", "DB-1.example.", "shop_ironkv_1", "10.0.0.1", "::1", "fe80::1%eth0.5", "bücher.example"]
)
def test_names_and_addresses_are_accepted(host):
    assert check_request([b"ADD", b"x", host.encode(), b"1", b"2"]) is None


def test_host_in_an_old_entry_is_still_read():
    assert parse_follow([b"IRONKV", b"FOLLOW", b"$(id)", b"1"]).host == "$(id)"
