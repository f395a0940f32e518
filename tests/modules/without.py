"""A build that omits some modules: `python -m tests.modules.without ACTION FOLDER [NAME ...]`.

The registries are filled at import, so such a build needs a process of its own. Apart from its description,
no file of an omitted module can be imported there.
"""

import sys
from pathlib import Path
from typing import TYPE_CHECKING

from ironkv import modules

if TYPE_CHECKING:
    from tests.support.virtual_cluster import Cluster


class Omitted:
    """Finder that refuses the files of the omitted modules."""

    def __init__(self, names: list[str]) -> None:
        self._prefixes = tuple(f"ironkv.modules.{name}." for name in names)

    def find_spec(self, name: str, *_: object) -> None:
        if name.startswith(self._prefixes):
            raise ImportError(f"{name} is omitted")


def serve(cluster: Cluster) -> None:
    """Start, fail over and restart, and use all that lists the modules."""
    from ironkv.cli.parser import build_parser
    from ironkv.web import findings, metrics, node_stats

    client = cluster.boot().elect("node1").client()
    client.send("SET a 1", "SAVE", "RPUSH b x")
    cluster.advance(1_000)
    assert client.take() == [b"OK", b"OK", 1]
    replies = client.ask("COMMAND DOCS", "INFO everything", "MODULE LIST", "ACL CAT", "SWAPDB 1 2")
    assert not any(isinstance(reply, Exception) for reply in replies)
    cluster.crash("node1")
    assert cluster.elect("node2").client().ask("INCR a") == [2]
    for name in ("node2", "node3"):
        cluster.crash(name)
    leader = cluster.boot().elect("node2")
    assert leader.client().ask("GET a", "LRANGE b 0 -1") == [b"2", [b"x"]]

    verdicts = []
    leader.features.facts.gather(lambda facts: verdicts.append(findings.verdict_of(facts)))
    cluster.advance(100)
    assert not [each for each in verdicts[0].findings if each.subject == "checks"]
    assert metrics.render(node_stats.collect_stats(leader) | verdicts[0].for_metrics())
    assert build_parser()


def refuse(cluster: Cluster) -> None:
    """Print why the node does not start."""
    from ironkv.errors import FatalError

    try:
        cluster.boot().elect()
        print("it serves")
    except FatalError as fault:
        print(fault)


def main() -> None:
    action, folder, *names = sys.argv[1:]
    modules.NAMES = tuple(name for name in modules.NAMES if name not in names)
    sys.meta_path.insert(0, Omitted(names))
    from tests.support.virtual_cluster import Cluster

    for path in sorted(Path(folder).iterdir()):
        cluster = Cluster(path, 3 if action == "serve" else 1)
        with cluster.clock.applied():
            {"serve": serve, "refuse": refuse}[action](cluster)


if __name__ == "__main__":
    main()
