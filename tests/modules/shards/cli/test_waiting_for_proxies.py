"""The tools of shards see a proxy although it polls the followers only once a second."""

from contextlib import nullcontext
from types import SimpleNamespace

from ironkv.admin.client.shard_status import MemberInfo
from ironkv.modules.shards.client import _proxies_at


def test_a_proxy_is_found_if_the_first_member_no_longer_leads():
    silent_s = {"former": 1.1, "leader": 0.0, "other": 1.1}

    def connect(host, port, node, timeout):
        report = f"proxy0:id=abc,name=p,silent_seconds={silent_s[node]}".encode()
        return nullcontext(SimpleNamespace(call=lambda *request: report))

    shard = SimpleNamespace(members=[MemberInfo(name, "", 0, name == "former", True) for name in silent_s])
    assert _proxies_at(shard, SimpleNamespace(connect=connect)) == {"abc"}
    silent_s["leader"] = 1.1
    assert _proxies_at(shard, SimpleNamespace(connect=connect)) == set()
