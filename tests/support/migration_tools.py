"""`ironkv migrate` against a real Redis, and the check that both sides are equal."""

import time

from ironkv.admin.client.connection import info
from ironkv.cli.__main__ import main
from ironkv.modules.migration.cli.comparison import ACCEPT
from ironkv.testing import Cluster, wait_for
from tests.cluster.conftest import CALM
from tests.modules.archive.helpers import Ran, ironkv
from tests.modules.migration.source_server import SourceServer
from tests.modules.migration.watched_source import FAILOVER_S, PASSWORD, RedisProcess
from tests.modules.migration.workload import VOLATILE_S, Load, differences

SOON_S = 3
"""Maximum seconds until a key expires that does not outlive the migration."""
SETTINGS = CALM | {
    "server": {"requirepass": PASSWORD, "sentinel_discovery": "open"},
    "cluster": {"secret": "the secret of the cluster"},
}


def ctl(cluster: Cluster, *words: str) -> int:
    return main(["--port", str(cluster.wait_for_leader().settings.port), "migrate", ACCEPT, *words])


def check_equality(source: SourceServer, cluster: Cluster, load: Load, expired_at: float) -> None:
    time.sleep(max(VOLATILE_S, expired_at - time.monotonic()))
    with source.connect() as theirs, cluster.connect_to_leader() as ours:
        assert ours.call("DEL", "mine") == 1, "the first write of the client that has moved"
        assert not [*differences(theirs, ours)]
        assert ours.call("GET", "counter") == b"%d" % load.counter
        assert ours.call("FCALL", "f", 0) == 7


def migrate(cluster: Cluster, *words: object) -> Ran:
    return ironkv("migrate", "-p", cluster.wait_for_leader().port, *words)


def succeeded(ran: Ran) -> str:
    assert ran.status == 0, ran.out + ran.err
    return ran.out


def status(cluster: Cluster) -> dict[str, str]:
    return info(cluster.write("INFO", "migration"))


def wait_until_following(cluster: Cluster, primary: RedisProcess) -> None:
    replication = primary.info()

    def has_caught_up() -> bool:
        seen = status(cluster)
        return (
            (seen["migration_source"], seen["migration_source_lost"]) == (primary.address, "0")
            and seen["migration_replid"] == replication["master_replid"]
            and int(seen["migration_offset"]) >= int(replication["master_repl_offset"])
        )

    wait_for(has_caught_up, "the cluster follows the primary", FAILOVER_S)
