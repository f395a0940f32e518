"""JSON documents and search indexes on their way in and out. The source is scripted, and the node is real."""

import io
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import Client, encode, info
from ironkv.cli.__main__ import main
from ironkv.modules.migration.cli import index_copy, scan_source
from ironkv.modules.migration.cli.comparison import ACCEPT
from ironkv.modules.migration.cli.import_target import client_for_import
from ironkv.modules.migration.client.source_indexes import IndexesRefused, definition_from
from ironkv.modules.migration.commands.follow import EffectKind
from ironkv.modules.migration.node import importer
from ironkv.modules.migration.node.source import Received, SourceLink
from ironkv.modules.migration.node.stream import ReplicationStream, Unusable
from ironkv.modules.migration.state.migration import Migration, Phase
from ironkv.modules.search.commands.schema import parse_create
from ironkv.modules.search.node import indexing
from ironkv.modules.search.state.indexer import import_engine
from ironkv.modules.search.state.indexes import IndexDefinition, create_command
from ironkv.state.rdb import file
from ironkv.state.tables import feature_level
from ironkv.testing import Server, wait_for
from tests.modules.migration.redis_with_modules import (
    BOOKS,
    USERS,
    ScriptedIndex,
    ScriptedRedis,
    attribute,
    module_record,
    rdb_file,
    saved,
)
from tests.modules.migration.source_server import running_source
from tests.modules.migration.states import empty
from tests.support.migration_links import REPLID, TOKEN, Replica, link_of, post, status
from tests.support.virtual_cluster import Maker

FILTERED = USERS._replace(name="adults", rule=[*USERS.rule, "filter", "@age>17"], aliases=())


def created(line: str) -> IndexDefinition:
    return parse_create(line.encode().split(b" "))


# -- FT.INFO and RDB files


def test_definition_is_rebuilt_from_ft_info() -> None:
    assert definition_from(USERS.info()) == created(
        "FT.CREATE users ON JSON PREFIX 1 user: SCHEMA $.city AS city TAG CASESENSITIVE "
        "$.age AS age NUMERIC SORTABLE"
    )
    assert definition_from(BOOKS.info()) == created(
        "FT.CREATE books PREFIX 2 book: b: LANGUAGE german SCORE 0 STOPWORDS 2 der die SCHEMA "
        "title TEXT WEIGHT 2.5 NOSTEM tags TAG SEPARATOR \n "
        "v VECTOR HNSW 10 TYPE FLOAT32 DIM 4 DISTANCE_METRIC COSINE M 8 EF_CONSTRUCTION 100 INDEXMISSING"
    )


def test_field_may_have_the_name_of_an_option() -> None:
    text = "a TEXT SORTABLE weight NUMERIC b TAG SORTABLE separator TAG c TEXT NOINDEX phonetic TEXT"
    definition = created(f"FT.CREATE i SCHEMA {text}")
    assert [each.name for each in definition.fields] == b"a weight b separator c phonetic".split()
    assert parse_create(create_command(definition)) == definition
    attributes = [attribute("title", "title", "TEXT", "WEIGHT", "1"), attribute("weight", "w", "NUMERIC")]
    assert len(definition_from(BOOKS._replace(attributes=attributes).info()).fields) == 2


@pytest.mark.parametrize(
    ("index", "why"),
    [
        (FILTERED, "FILTER"),
        (USERS._replace(rule=[*USERS.rule, "score_field", "s"]), "SCORE_FIELD"),
        (USERS._replace(rule=[*USERS.rule, "novelty", "1"]), "novelty"),
        (BOOKS._replace(attributes=[attribute("a", "a", "GEOSHAPE", "coord_system", "FLAT")]), "GEOSHAPE"),
        (BOOKS._replace(attributes=[attribute("a", "a", "VECTOR", "algorithm", "SVS-VAMANA")]), "SVS-VAMANA"),
        (BOOKS._replace(attributes=[attribute("a", "a", "TEXT", "NEWFLAG")]), "NEWFLAG"),
        (BOOKS._replace(attributes=[["a", "type", "TEXT"]]), "the format of Redis 8"),
    ],
)
def test_what_would_be_lost_is_refused_by_name(index: ScriptedIndex, why: str) -> None:
    with pytest.raises(IndexesRefused, match=why):
        definition_from(index.info())


def read(data: bytes) -> file.RdbReader:
    reading = file.read(io.BytesIO(data))
    assert len([*reading]) == 2
    return reading


@pytest.mark.parametrize("indexes", [[USERS], [BOOKS], [USERS, BOOKS, FILTERED], [BOOKS, FILTERED, USERS]])
def test_file_names_its_indexes_and_aliases(indexes: list[ScriptedIndex]) -> None:
    reading = read(rdb_file(indexes))
    expected = {each.name.encode(): [alias.encode() for alias in each.aliases] for each in indexes}
    assert reading.indexes == (len(indexes), expected)
    assert not reading.modules


def test_file_of_an_unknown_layout_still_counts_its_indexes() -> None:
    for data in ([*saved([USERS]), 7], [1, 2.0], [1]):
        assert read(rdb_file([], module_record("ft_index0", data))).indexes == (1, {})


def test_only_dictionaries_with_words_are_a_loss() -> None:
    empty = module_record("ft_index0", [0]), module_record("scdtype00", []), module_record("scdtype00", [0])
    reading = read(rdb_file([], *empty))
    assert (reading.indexes.number, reading.dropped, reading.modules) == (0, set(), [])
    reading = read(rdb_file([], module_record("scdtype00", [1, "slang"]), module_record("GearsType", [0])))
    assert (reading.dropped, reading.modules) == ({"the dictionaries for spell checking"}, ["GearsType"])


# -- the link


def transfer(source: ScriptedRedis) -> tuple[list[Received], tuple[str, bool]]:
    """Run a link until its transfer is complete. Return the parts, and how the link has ended."""
    parts: list[Received] = []
    ends: list[Any] = []

    def receive(link: SourceLink, received: Received) -> None:
        parts.append(received)
        link.applied(received.end)
        if received.kind is EffectKind.FOLLOW:
            link.close()

    state = Migration(1, "127.0.0.1", source.port)
    SourceLink(state, None, 7000, TOKEN, receive, lambda _, *end: ends.append(end), 1 << 20).run()
    return parts, ends[0]


@pytest.mark.system
def test_index_that_is_altered_after_the_snapshot_costs_a_new_transfer() -> None:
    with ScriptedRedis(USERS) as source:

        def alter() -> bytes:
            source.indexes = [USERS._replace(attributes=[*USERS.attributes, attribute("$.a", "a", "GEO")])]
            return rdb_file([USERS])

        source.take_snapshot = alter
        assert transfer(source) == (
            [],
            ("the source's search indexes changed while the full sync was starting", False),
        )


@pytest.mark.system
def test_index_that_exists_only_during_the_snapshot_costs_a_new_transfer() -> None:
    with ScriptedRedis(USERS) as source:
        source.take_snapshot = lambda: rdb_file([USERS, BOOKS])
        parts, end = transfer(source)
    assert end == ("the source's search indexes changed while the full sync was starting", False)
    assert [part.kind for part in parts] == [EffectKind.BEGIN]


@pytest.mark.smoke
@pytest.mark.parametrize(
    ("index", "denied", "why"),
    [
        (FILTERED, b"", '"adults": IronKV does not support the option FILTER'),
        (BOOKS._replace(synonyms=(b"car", [b"1"])), b"", "synonyms"),
        (BOOKS, b"FT.INFO", "NOPERM"),
        (BOOKS, b"FT.SYNDUMP", "NOPERM"),
        (BOOKS, b"FT._LIST", "has search indexes, but does not list them"),
    ],
)
def test_index_that_cannot_be_copied_stops_the_link(index: ScriptedIndex, denied: bytes, why: str) -> None:
    with ScriptedRedis(index) as source:
        source.denied.add(denied)
        parts, (reason, is_final) = transfer(source)
    assert why in reason
    assert is_final
    assert EffectKind.KEYS not in [part.kind for part in parts]


@pytest.mark.system
def test_source_that_hides_its_indexes_is_not_asked_for_transfers_for_ever() -> None:
    with ScriptedRedis(BOOKS) as source:
        source.hidden.add(b"FT._LIST")
        _, (reason, is_final) = transfer(source)
    assert "does not know FT._LIST" in reason
    assert is_final


@pytest.mark.system
def test_user_without_rights_for_search_can_copy_a_source_without_indexes() -> None:
    with ScriptedRedis() as source:
        source.denied.add(b"FT._LIST")
        parts, _ = transfer(source)
    assert parts[-1].kind is EffectKind.FOLLOW


# -- the stream


def followed(*lines: str) -> Replica:
    """Return a replica that has applied these commands of a stream."""
    replica = Replica()
    replica.keyspace.feature_level = feature_level.LEVEL
    replica.follow(offset=0)
    (part,) = ReplicationStream(0).feed(b"".join(encode(line.split()) for line in lines))
    replica.source(EffectKind.COMMANDS, TOKEN, part.begin, part.end, part.database, part.items)
    return replica


@pytest.mark.parametrize("prefix", ["FT.", "_FT."])
def test_internal_forms_of_the_stream_are_applied(prefix: str) -> None:
    lines = [
        "_CREATEIFNX a SCHEMA old TAG", "_CREATEIFNX a SCHEMA x TAG", "_ALIASADDIFNX one a",
        "_CREATEIFNX a SCHEMA x TAG", "_ALTERIFNX one SCHEMA ADD y NUMERIC",
        "_ALTERIFNX a SCHEMA ADD y NUMERIC",
        "_CREATEIFNX b SCHEMA x TAG", "ALIASUPDATE two b", "_DROPINDEXIFX two _FORCEKEEPDOCS",
        "_ALIASADDIFNX three a", "_ALIASDELIFX three", "_ALIASDELIFX never",
    ]  # fmt: skip
    replica = followed("HSET doc x 1", *(prefix + line for line in lines))
    assert replica.keyspace.tables.migration.phase is Phase.FOLLOWING, replica.keyspace.tables.migration
    catalog = replica.keyspace.tables.indexes
    assert catalog.definitions == {b"a": created("FT.CREATE a SCHEMA x TAG y NUMERIC")}
    assert catalog.aliases == {b"one": b"a"}
    assert replica.get(b"doc") is not None


@pytest.mark.parametrize("line", ["_FT._DROPINDEXIFX x _FORCEKEEPDOCS", "_FT._ALTERIFNX x SCHEMA ADD y TAG"])
def test_change_through_a_missing_alias_stops_the_migration(line: str) -> None:
    assert "It may be an alias that was not copied" in followed(line).keyspace.tables.migration.error


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("_FT.SYNUPDATE a 1 car auto", "synonyms"),
        ("_FT._CREATEIFNX a TEMPORARY 9 SCHEMA x TAG", "TEMPORARY"),
        ("JSON.SET a $ [1.5] FPHA FP16", "FPHA"),
    ],
)
def test_unsupported_command_of_a_module_stops_the_stream(line: str, why: str) -> None:
    with pytest.raises(Unusable, match=why):
        followed(line)


def test_index_that_is_refused_at_apply_stops_the_migration_and_no_node() -> None:
    replica = Replica()
    replica.keyspace.feature_level = feature_level.LEVEL
    replica.run("IRONKV FOLLOW redis 6379")
    replica.source(EffectKind.BEGIN, 1, TOKEN)
    twice = [b"FT.CREATE a SCHEMA x TAG".split()] * 2
    replica.source(EffectKind.FOLLOW, TOKEN, 0, REPLID, 0, twice)
    assert "the search indexes of the source cannot be created" in replica.keyspace.tables.migration.error


def test_indexes_of_a_transfer_must_fit_into_the_memory(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SourceLink, "run", lambda link: None)
    cluster = make_cluster()
    cluster.boot().elect("node1")
    cluster.advance(1_000).leader().client().ask("IRONKV FOLLOW a 1")
    cluster.advance(2_000)
    post(cluster, EffectKind.BEGIN, TOKEN)
    link_of(cluster).token = TOKEN
    admission = type(cluster.leader().server.admission)
    monkeypatch.setattr(admission, "machine_has_room", lambda _, cost: not cost.memory)
    post(cluster, EffectKind.FOLLOW, 0, REPLID, 0, [b"FT.CREATE a SCHEMA x TAG".split()], 0)
    assert status(cluster.leader())["migration_error"] == importer.NO_MEMORY


def test_leader_hurries_to_index_what_it_cannot_slow(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    import_engine()
    monkeypatch.setattr(SourceLink, "run", lambda link: None)
    cluster = make_cluster(1)
    cluster.boot().elect()
    cluster.advance(1_000).leader().client().ask("IRONKV FOLLOW a 1")
    cluster.advance(2_000)
    post(cluster, EffectKind.BEGIN, TOKEN)
    link_of(cluster).token = TOKEN
    post(cluster, EffectKind.FOLLOW, 0, REPLID, 0, [b"FT.CREATE a SCHEMA x TAG".split()], 0)
    for name, value in {"BACKLOG_KEYS": 2, "SLICE_NS": 1, "HURRIED_SLICE_NS": 10**10, "PAUSE_S": 0.1}.items():
        monkeypatch.setattr(indexing, name, value)
    post(cluster, EffectKind.COMMANDS, 0, 1, 0, [[b"HSET", b"%d" % each, b"x", b"1"] for each in range(20)])
    assert cluster.leader().parts.indexing.status().documents == 20


# -- the tools


@pytest.fixture(scope="module")
def shared_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Server(parent=tmp_path_factory.mktemp("indexes")) as running:
        yield running


@pytest.fixture
def client(shared_server: Server) -> Iterator[Client]:
    with shared_server.connect() as connected:
        empty(connected)
        yield connected


def tool(client: Client, *words: object) -> int:
    return main(["--port", str(client.socket.getpeername()[1]), *map(str, words)])


def found(client: Client, index: str, query: str) -> Any:
    return client.pipeline([["FT.SEARCH", index, query, "NOCONTENT"]])[0]


@pytest.mark.smoke
def test_migration_takes_documents_and_indexes(client: Client, capsys: pytest.CaptureFixture[str]) -> None:
    with ScriptedRedis(USERS, BOOKS) as source:
        assert tool(client, "migrate", source.url) == 0
        assert '2 search indexes: "books", "users". Aliases: "people", "members"' in capsys.readouterr().out
        assert found(client, "people", "@city:{Oslo}") == [1, b"user:1"]
        source.replicate(
            "SELECT 0", 'json.set user:3 $ {"city":"Oslo","age":1,"pets":[]}',
            "JSON.NUMINCRBY user:3 .age 49",
            'JSON.ARRAPPEND user:3 $.pets "cat"', "_FT._ALTERIFNX people SCHEMA ADD $.pets[*] AS pet TAG",
            "MULTI", "DEL book:1", "_FT._DROPINDEXIFX books _FORCEKEEPDOCS", "EXEC",
        )  # fmt: skip
        wait_for(lambda: client.call("FT._LIST") == [b"users"], "the stream is applied")
        assert found(client, "users", "@pet:{cat} @age:[50 50]") == [1, b"user:3"]

        source.indexes = [USERS._replace(name="again", aliases=("people",))]
        source.disconnect()
        wait_for(lambda: client.pipeline([["FT._LIST"]]) == [[b"again"]], "all is copied again")
        assert found(client, "people", "*") == [2, b"user:1", b"user:2"]
        client.call("IRONKV", "FOLLOW", "NO", "ONE")
    assert found(client, "again", "@age:[40 40]") == [1, b"user:2"]


@pytest.mark.system
@pytest.mark.parametrize(
    ("index", "primaries", "why"),
    [(FILTERED, 0, "FILTER"), (USERS, 3, 'shards cannot have search indexes, and the source has "users"')],
)
def test_tool_refuses_before_the_source_forks(
    client: Client, capsys: pytest.CaptureFixture[str], index: ScriptedIndex, primaries: int, why: str
) -> None:
    with ScriptedRedis(index) as source:
        source.primaries = primaries
        assert tool(client, "migrate", source.url) != 0
        assert why in capsys.readouterr().err
        assert not source.transfers
    assert info(client.call("INFO", "migration"))["migration_state"] == "none"


@pytest.mark.system
def test_scan_mirrors_the_indexes_and_keeps_aliases_that_were_added(client: Client) -> None:
    access = Access(port=client.socket.getpeername()[1])
    with (
        ScriptedRedis(USERS, BOOKS) as source,
        Client("127.0.0.1", source.port) as asked,
        client_for_import(access) as cluster,
    ):
        assert index_copy.mirror(asked, cluster) == [b"books", b"users"]
        client.call("FT.ALIASADD", "library", "books")
        source.indexes = [BOOKS, USERS._replace(attributes=USERS.attributes[:1])]
        index_copy.mirror(asked, cluster)
        assert client.call("FT.ALIASLIST", "books") == [b"library"]
        assert definition_from(client.call("FT.INFO", "users")) == definition_from(source.indexes[1].info())
        source.indexes = []
        index_copy.mirror(asked, cluster)
    assert client.call("FT._LIST") == []


@pytest.mark.smoke
def test_scan_compares_the_indexes_again_during_the_switch(
    client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The source is a real Redis without modules. Only the answers about indexes are scripted."""
    with ScriptedRedis(BOOKS) as scripted, running_source(tmp_path / "redis", "--requirepass", "") as source:
        catalog_at = index_copy.catalog_at

        def scripted_catalog(_: Client) -> Any:
            with Client("127.0.0.1", scripted.port) as asked:
                return catalog_at(asked)

        def change_and_press_enter() -> bool:
            assert client.call("FT._LIST") == [b"books"]
            scripted.indexes = [USERS]
            return True

        monkeypatch.setattr(index_copy, "catalog_at", scripted_catalog)
        monkeypatch.setattr(scan_source, "_enter_pressed", change_and_press_enter)
        assert tool(client, "migrate", ACCEPT, "--mode", "scan", f"redis://127.0.0.1:{source.port}") == 0
    assert client.call("FT._LIST") == [b"users"]


@pytest.mark.smoke
def test_import_names_the_indexes_or_takes_them_from_a_server(
    client: Client, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "dump.rdb"
    path.write_bytes(rdb_file([USERS, BOOKS]))
    assert tool(client, "import", path, "--json") == 0
    assert json.loads(capsys.readouterr().out)["passed_over"] == [
        'the search index "users" (see --indexes-from)', 'the alias "people" of "users"',
        'the alias "members" of "users"', 'the search index "books" (see --indexes-from)',
    ]  # fmt: skip
    client.call("FT.CREATE", "users", "SCHEMA", "other", "TAG")
    with ScriptedRedis(USERS, BOOKS) as source:
        for options, exit_status in (([], 1), (["--replace"], 0), ([], 0)):
            assert tool(client, "import", path, "--indexes-from", source.url, *options) == exit_status
            if exit_status:
                assert client.call("FT.ALIASLIST", "users") == [], "they would lead to another definition"
    assert "skipped" not in capsys.readouterr().out
    assert found(client, "members", "@city:{Rome}") == [1, b"user:2"]


@pytest.mark.smoke
def test_append_only_file_brings_its_indexes_and_an_export_lists_them(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    lines = [
        "SELECT 0", "_FT._ALTERIFNX books SCHEMA ADD a TAG", "_FT._ALIASADDIFNX library books",
        "_FT._CREATEIFNX new ON JSON SCHEMA $.pets[*] AS pet TAG", "_FT._ALIASADDIFNX latest new",
    ]  # fmt: skip
    path = tmp_path / "appendonly.aof"
    preamble = rdb_file([BOOKS], b"\xfa\x0caof-preamble\xc0\x01")
    path.write_bytes(preamble + b"".join(encode(line.split()) for line in lines))
    assert main(["import", str(path), "--into", f"node1={tmp_path / 'node1'}"]) == 0
    printed = capsys.readouterr().out
    assert '1 search index: "new". Aliases: "latest"' in printed
    assert 'skipped: the search index "books"' in printed
    assert main(["export", str(tmp_path / "node1"), str(tmp_path / "out.rdb"), "--json"]) == 0
    printed, warnings = capsys.readouterr()
    assert json.loads(printed)["indexes_left_out"] == ["new"]
    assert 'SCHEMA "$.pets[*]" AS pet TAG\n  FT.ALIASUPDATE latest new' in warnings
