"""A busy heartbeat says that the event loop is blocked, but only to a peer that knows this field."""

import pytest

from ironkv.testing import free_ports
from tests.support.peer_links import End, run, until


@pytest.mark.system
@pytest.mark.parametrize(("level", "expected"), [(6, set()), (7, {("a", 7)})])
def test_only_a_peer_of_this_version_is_told(level: int, expected: set[tuple[str, int]]) -> None:
    async def test() -> None:
        ports = dict(zip("ab", free_ports(2), strict=True))
        a = await End("a", ports).start()
        b = await End("b", ports).start()
        heard: list[int] = []
        blocked: list[tuple[str, int]] = []
        b.links.events.on_busy_heartbeat = lambda peer, term: heard.append(term)
        b.links.events.on_blocked = lambda peer, term: blocked.append((peer, term))
        await until(lambda: any(link.probes for link in a.links._accepted), "b has probed")
        a.links.leads = lambda: 7
        a.links.identity.feature_levels["b"] = level
        a.links.send_busy_heartbeat()
        await until(lambda: 7 in heard, "the busy heartbeat is heard")
        assert set(blocked) == expected
        await a.links.close()
        await b.links.close()

    run(test)
