"""INFO and ROLE: the fields of Redis, with the values of this node."""

import mmap
import time
from pathlib import Path

import pytest

from ironkv.admin.client.connection import encode
from ironkv.server.statistics import ERROR_CODES_MAX
from ironkv.state.commands.admin.process_memory import process_memory
from ironkv.version import full_version
from tests.features.session import Session
from tests.state.commands.oracle import Oracle
from tests.state.commands.wire import meaning
from tests.support.node_reports import sections
from tests.support.virtual_cluster import Cluster

OF_OUR_OWN = ("ironkv_", "raft_", "errorstat_")
FROM_REDIS_ELSEWHERE = {
    "loading_loaded_perc", "loading_eta_seconds",  # while loading
    "aof_current_size",  # with appendonly
    "master_host", "master_port", "master_link_status", "master_sync_in_progress", "slave_read_repl_offset",
    "slave_repl_offset", "slave_read_only", "slave_priority",  # of a replica
}  # fmt: skip

OWN_SECTIONS = ("Raft", "Migration", "Search")


def info(session: Session, *names: str) -> dict[str, str]:
    """Return the fields of all sections in the reply."""
    shown = sections(session.do(f"INFO {' '.join(names)}"))
    return {name: value for fields in shown.values() for name, value in fields.items()}


@pytest.mark.parametrize("role", ["leader", "follower", "loading"])
def test_info_has_the_fields_and_sections_of_redis(cluster: Cluster, oracle: Oracle, role: str) -> None:
    node = cluster.followers()[0] if role == "follower" else cluster.leader()
    node.group.loading = role == "loading"
    ours = sections(Session(node).do("INFO"))
    assert ("loading_eta_seconds" in ours["Persistence"]) == (role == "loading")
    theirs = sections(meaning(oracle.ask([b"INFO", b"everything"])))
    for title, fields in ours.items():
        if title in OWN_SECTIONS:
            continue
        for name in fields:
            known = name in theirs[title] or name in FROM_REDIS_ELSEWHERE or name.startswith(OF_OUR_OWN)
            assert known or name.rstrip("0123456789") in ("slave", "db", "module"), f"{title}: {name}"
    assert [title for title in theirs if title in ours] == [
        title for title in ours if title not in OWN_SECTIONS
    ]


def test_info_has_the_fields_that_clients_read(session: Session) -> None:
    found = info(session)
    assert found["redis_version"] == "8.4.0"
    assert found["ironkv_version"] == full_version()
    assert found["redis_mode"] == "standalone"
    assert found["loading"] == "0"
    assert found["role"] == "master"
    assert found["maxmemory_policy"] == "noeviction"
    assert found["cluster_enabled"] == "0"
    assert found["uptime_in_days"] == "0"
    assert found["run_id"] == session.node.server.run_id
    assert int(found["used_memory"]) == int(found["used_memory_startup"]) + int(found["used_memory_dataset"])
    assert found["used_memory_human"].endswith("K")
    assert int(found["allocator_allocated"]) > 1 << 20
    assert 1 <= float(found["mem_fragmentation_ratio"]) < 100, "even for a node without keys"
    for name in ("process_id", "tcp_port", "connected_clients", "total_commands_processed", "aof_enabled"):
        assert found[name].isdigit(), name


def test_allocated_memory_excludes_pages_of_mapped_files(session: Session, tmp_path: Path) -> None:
    """LMDB maps its files. Otherwise every page that was read would count as memory in use.

    After a start, that would be all of them.
    """
    size = 64 << 20
    with (tmp_path / "file").open("w+b") as file:
        file.truncate(size)
        with mmap.mmap(file.fileno(), size, prot=mmap.PROT_READ) as mapped:
            used = process_memory.bytes()
            resident = process_memory.resident_bytes()
            assert not any(mapped[at] for at in range(0, size, mmap.PAGESIZE))
            assert process_memory.resident_bytes() > resident + size // 2
            assert process_memory.bytes() < used + size // 2
    found = info(session)
    assert int(found["used_memory"]) <= int(found["used_memory_peak"])
    assert int(found["used_memory"]) < int(found["used_memory_rss"])


@pytest.mark.speed
def test_busy_machine_does_not_delay_the_next_memory_measurement(monkeypatch: pytest.MonkeyPatch) -> None:
    """A measurement that waits for a processor takes long, but costs little."""
    allocators = process_memory._allocators
    assert allocators is not None
    allocated = allocators.allocated

    def wait() -> int:
        time.sleep(0.3)
        return allocated()

    monkeypatch.setattr(allocators, "allocated", wait)
    process_memory.forget()
    process_memory.bytes()
    before = process_memory._measured_s
    time.sleep(0.5)
    process_memory.bytes(share=0.1)
    assert process_memory._measured_s > before


def test_info_returns_the_requested_sections(session: Session) -> None:

    def titles(line: str) -> list[str]:
        return list(sections(session.do(line)))

    everything = titles("INFO")
    assert titles("info DEFAULT") == everything
    assert titles("INFO all") == titles("INFO everything")
    assert set(titles("INFO all")) - set(everything) == {"Commandstats", "Latencystats", "Host", "Health"}
    assert titles("INFO server") == ["Server"]
    assert titles("INFO KEYSPACE Server") == ["Server", "Keyspace"], "in Redis's order"
    assert titles("INFO nonsense") == []
    assert titles("INFO nonsense cpu") == ["CPU"]
    assert "Raft" in everything


def test_info_is_a_verbatim_string_in_resp3(session: Session) -> None:
    assert session.ask([b"INFO", b"cluster"]) == b"$30\r\n# Cluster\r\ncluster_enabled:0\r\n\r\n"
    session.client.proto = 3
    assert session.ask([b"INFO", b"cluster"]) == b"=34\r\ntxt:# Cluster\r\ncluster_enabled:0\r\n\r\n"


# -- replication


def test_a_leader_is_a_master_with_its_followers_as_replicas(degraded: Cluster) -> None:
    session = Session(degraded.leader())
    found = info(session, "replication")
    last = session.node.core.last_index
    assert (found["role"], found["connected_slaves"]) == ("master", "1"), "node3 is away"
    assert found["slave0"] == f"ip=10.0.0.1,port=7001,state=online,offset={last},lag=0"
    assert found["master_repl_offset"] == str(last)
    assert "master_host" not in found
    assert session.do("ROLE") == [b"master", last, [[b"10.0.0.1", b"7001", b"%d" % last]]]


def test_a_follower_is_a_replica_of_its_leader(degraded: Cluster) -> None:
    session = Session(degraded.nodes["node2"])
    found = info(session, "replication")
    assert (found["role"], found["master_host"], found["master_port"]) == ("slave", "10.0.0.1", "7000")
    assert found["master_link_status"] == "up"
    assert found["connected_slaves"] == "0"
    assert session.do("ROLE") == [b"slave", b"10.0.0.1", 7000, b"connected", degraded.leader().core.commit]


@pytest.mark.parametrize("later_ms", [0, 2_000])
def test_the_link_is_down_without_a_reachable_leader(degraded: Cluster, later_ms: int) -> None:
    degraded.crash("node1")
    session = Session(degraded.advance(later_ms).nodes["node2"])
    assert info(session, "replication")["master_link_status"] == "down"
    assert session.do("ROLE")[3] == b"connect"


def test_info_raft_shows_the_raft_state(degraded: Cluster) -> None:
    found = info(Session(degraded.leader()), "raft")
    core = degraded.leader().core
    assert (found["raft_role"], found["raft_term"], found["raft_leader"]) == (
        "leader",
        str(core.term),
        "node1",
    )
    assert found["raft_commit_index"] == found["raft_applied_index"] == str(core.commit)
    assert found["raft_nodes"] == "3"


def test_role_has_the_types_of_redis(session: Session, oracle: Oracle) -> None:
    theirs = meaning(oracle.ask([b"ROLE"]))
    ours = session.do("ROLE")
    assert [type(item) for item in ours] == [type(item) for item in theirs]


# -- counts


def test_info_counts_commands_bytes_and_errors(session: Session) -> None:
    lines = ("SET a 1", "LLEN a", "GET", "NOPE", "INFO")
    for line in lines[:-1]:
        session.do(line)
    found = info(session)
    assert found["total_commands_processed"] == "5"
    assert found["total_net_input_bytes"] == str(sum(len(encode(line.split())) for line in lines))
    assert (found["total_error_replies"], found["errorstat_ERR"]) == ("3", "count=2")
    assert found["errorstat_WRONGTYPE"] == "count=1"


def test_names_of_missing_indexes_do_not_become_error_codes(session: Session) -> None:
    for name in ("books", "idx:users", "x" * 100):
        session.do(f"FT.INFO {name}")
    assert info(session, "errorstats") == {"errorstat_ERR": "count=3"}


def test_number_of_error_codes_is_limited(session: Session) -> None:
    for number in range(ERROR_CODES_MAX + 2):
        session.do(f"EVAL return({{err=ARGV[1]}}) 0 CODE{number}")
    session.do("EVAL return({err=ARGV[1]}) 0 OOM")
    found = info(session, "errorstats")
    assert found.pop("errorstat_ERR") == "count=2"
    assert found.pop("errorstat_OOM") == "count=1", "the check for refused writes depends on it"
    assert len(found) == ERROR_CODES_MAX


def test_uptime_is_counted_from_the_start(session: Session) -> None:
    before = int(info(session, "server")["uptime_in_seconds"])
    session.node.cluster.advance(3_000)
    assert int(info(session, "server")["uptime_in_seconds"]) == before + 3


MADE = """
SET s hello|SET mortal x EX 100|RPUSH l a b c|HSET h f v|SADD t a b|SADD u a|ZADD z 1 a
GEOADD g 1 1 a|XADD x 1-1 a b
"""
ASKED = """
GET s|GET no|GET mortal|MGET s no l|EXISTS s no s|TYPE s|TTL no|OBJECT ENCODING s|LLEN no
LRANGE l 0 -1|HGET h f|HGET h no
HSCAN h 0|SMEMBERS t|SINTER t u|SUNION t no|ZSCORE z a|ZUNION 2 z t|DUMP no
GEOSEARCH g FROMMEMBER a BYRADIUS 1 km
XREAD STREAMS x 0|PFCOUNT no|LCS s mortal|KEYS *|SCAN 0|RANDOMKEY|DBSIZE
"""


def _lines(text: str) -> list[list[bytes]]:
    return [line.encode().split() for line in text.strip().replace("\n", "|").split("|")]


def test_hits_and_misses_are_counted_as_in_redis(session: Session, oracle: Oracle) -> None:
    """Each key that a read names is a hit or a miss. Writes, and reads of all keys, do not count."""
    for args in *_lines(MADE), [b"CONFIG", b"RESETSTAT"]:
        session.ask(args)
        oracle.ask(args)
    keyspace = session.node.keyspace
    for args in _lines(ASKED):
        session.ask(args)
        oracle.ask(args)
        theirs = sections(meaning(oracle.ask([b"INFO", b"stats"])))["Stats"]
        counted = theirs["keyspace_hits"], theirs["keyspace_misses"]
        assert (str(keyspace.counters.hits), str(keyspace.counters.misses)) == counted, args


def test_info_keyspace_shows_keys_and_their_average_ttl(session: Session) -> None:
    keyspace = session.node.keyspace
    assert sections(session.do("INFO keyspace")) == {"Keyspace": {}}
    keyspace.database(0).set(b"a", b"1")
    keyspace.database(3).set(b"a", b"1")
    keyspace.database(3).set(b"b", b"1")
    keyspace.database(3).set(b"c", b"1")
    now_ms = session.node.group.clock_us() // 1000
    keyspace.database(3).set_deadline(b"b", now_ms + 3_000)
    keyspace.database(3).set_deadline(b"c", now_ms + 5_000)
    assert info(session, "keyspace") == {
        "db0": "keys=1,expires=0,avg_ttl=0,subexpiry=0",
        "db3": "keys=3,expires=2,avg_ttl=4000,subexpiry=0",
    }
