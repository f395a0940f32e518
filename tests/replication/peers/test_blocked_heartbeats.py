"""A busy heartbeat says that the event loop is blocked."""

import pytest

from ironkv.testing import free_ports
from tests.support.peer_links import End, run, until


@pytest.mark.system
def test_the_peer_is_told() -> None:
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
        a.links.send_busy_heartbeat()
        await until(lambda: 7 in heard, "the busy heartbeat is heard")
        assert set(blocked) == {("a", 7)}
        await a.links.close()
        await b.links.close()

    run(test)
