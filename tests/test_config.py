"""Settings: their precedence, and the message for each invalid one."""

import itertools
import tomllib
from collections.abc import Callable
from pathlib import Path

import pytest

from ironkv import __version__
from ironkv.__main__ import serve
from ironkv.config.settings import LIVE, ConfigError, NodeSection, Settings, validate
from ironkv.config.sources import load
from ironkv.config.validation import keys

CONFIG = Path(__file__).resolve().parents[1] / "config"
NODES = """
[[cluster.nodes]]
id = "a"
host = "10.0.0.1"
port = 1001
cluster_port = 1002
[[cluster.nodes]]
id = "b"
host = "10.0.0.2"
port = 1001
cluster_port = 1002
"""

Write = Callable[[str], str]


@pytest.fixture
def write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Write:
    """Return a function that writes node.toml into the working directory and returns its name."""
    monkeypatch.chdir(tmp_path)

    def writer(text: str) -> str:
        Path("node.toml").write_text(text)
        return "node.toml"

    return writer


@pytest.fixture(autouse=True)
def unlimited(monkeypatch: pytest.MonkeyPatch) -> None:
    """Ignore the memory of the machine on which the tests run, because it changes a default."""
    monkeypatch.setattr("ironkv.config.sources.default_maxmemory", lambda: 0)


def refusal(argv: list[str], environ: dict[str, str] | None = None) -> str:
    with pytest.raises(ConfigError) as caught:
        load(argv, environ or {})
    return str(caught.value)


# -- defaults


def test_default_toml_lists_every_setting_with_its_default() -> None:
    listed = tomllib.loads((CONFIG / "default.toml").read_text())
    given = {f"{section}.{key}" for section, values in listed.items() for key in values}
    # Any value for maxmemory would replace its default in a copy of the file, so it is only a comment.
    assert given == set(keys(Settings)) - {"limits.maxmemory"}
    assert validate(listed) == Settings()
    assert load(["--config", str(CONFIG / "default.toml")], {}) == Settings()


def test_every_setting_is_explained_in_default_toml() -> None:
    lines = (CONFIG / "default.toml").read_text().splitlines()
    for above, line in itertools.pairwise(lines):
        if "=" in line and not line.startswith("#"):
            assert above.startswith("#"), line


@pytest.mark.parametrize("n", [1, 2, 3])
def test_node_files_match_the_built_in_nodes(n: int) -> None:
    file = load(["--config", str(CONFIG / f"node{n}.toml")], {})
    flags = load(["--cluster", "--node-id", f"node{n}"], {})
    assert (file.server.on_follower_write, file.raft.priority) == ("reject", int(n == 1))
    file.server.on_follower_write = "forward"
    file.raft.priority = 0
    assert file == flags
    assert (file.server.port, file.cluster.port) == (6377 + 2 * n, 6378 + 2 * n)
    assert file.node.data_dir == f"data/node{n}"
    assert file.config_file.endswith(f"node{n}.toml")
    assert flags.config_file == ""


def test_node_is_not_in_a_cluster_by_default() -> None:
    settings = load([], {})
    assert settings == Settings()
    assert not settings.cluster.enabled
    assert settings.server.port == 6379


def test_data_dir_defaults_to_the_node_id() -> None:
    assert load(["--node-id", "left"], {}).node.data_dir == "data/left"


def test_ports_default_to_those_in_cluster_nodes(write: Write) -> None:
    settings = load(["--config", write('[node]\nid = "b"\n[cluster]\nenabled = true' + NODES)], {})
    assert (settings.server.port, settings.cluster.port) == (1001, 1002)


# -- cluster ports that other machines reach


@pytest.mark.parametrize("bind", ["0.0.0.0", "::", "10.0.0.1", "kv1.example.org"])
def test_an_open_cluster_port_needs_a_secret(bind: str) -> None:
    with pytest.raises(ConfigError) as refused:
        load(["--cluster", "--bind", bind], {})
    for word in ('cluster.secret = ""', bind, "openssl rand", "tls.cluster", "cluster.allow_insecure = true"):
        assert word in str(refused.value)
    for variable in ("SECRET", "SECRET_FILE", "ALLOW_INSECURE"):
        text = "true" if variable == "ALLOW_INSECURE" else "/etc/ironkv/secret"
        load(["--cluster", "--bind", bind], {f"IRONKV_CLUSTER_{variable}": text})
    load(["--cluster", "--bind", bind], {"IRONKV_TLS_CLUSTER": "true"})
    load(["--bind", bind], {})


@pytest.mark.parametrize("bind", ["127.0.0.1", "127.1.2.3", "::1", "localhost"])
def test_loopback_cluster_port_needs_no_secret(bind: str) -> None:
    load(["--cluster", "--bind", bind], {})


# -- precedence


def test_precedence_is_flags_environment_file_default(write: Write) -> None:
    file = write("[server]\nport = 2000\ntimeout = 7")
    environ = {"IRONKV_SERVER_PORT": "3000"}
    assert load([], {}).server.port == 6379
    assert load(["--config", file], {}).server.port == 2000
    assert load(["--config", file], environ).server.port == 3000
    settings = load(["--config", file, "--port", "4000"], environ)
    assert settings.server.port == 4000
    assert settings.server.timeout == 7, "a layer replaces settings, not whole sections"


def test_all_flags_are_applied() -> None:
    node = ["--cluster", "--node-id", "node2", "--data-dir", "d", "--log-level", "debug"]
    secret = {"IRONKV_CLUSTER_SECRET": "long enough for one"}
    settings = load([*node, "--bind", "0.0.0.0", "--port", "6381", "--cluster-port", "6382"], secret)
    assert settings.cluster.enabled
    assert settings.node == NodeSection(id="node2", data_dir="d")
    assert (settings.server.bind, settings.server.port, settings.cluster.port) == ("0.0.0.0", 6381, 6382)
    assert settings.log.level == "debug"


@pytest.mark.parametrize(
    ("variable", "text", "key", "value"),
    [
        ("IRONKV_LOG", "debug", "log.level", "debug"),
        ("IRONKV_LOG_LEVEL", "error", "log.level", "error"),
        ("IRONKV_NODE_DATA_DIR", "elsewhere", "node.data_dir", "elsewhere"),
        ("IRONKV_RAFT_ELECTION_TIMEOUT_MS", "1000", "raft.election_timeout_ms", 1000),
        ("IRONKV_LIMITS_PROTO_MAX_BULK_LEN", "1mb", "limits.proto_max_bulk_len", 1 << 20),
        ("IRONKV_CLUSTER_ENABLED", "no", "cluster.enabled", False),
        ("IRONKV_SERVER_PORT", "", "server.port", 6379),
        ("IRONKV_START_DIR", "/somewhere", "server.port", 6379),
        ("HOME", "/root", "server.port", 6379),
    ],
)
def test_environment_variables_are_applied(variable: str, text: str, key: str, value: object) -> None:
    assert load([], {variable: text}).value(key) == value


def test_the_short_name_of_the_log_level_wins() -> None:
    assert load([], {"IRONKV_LOG": "debug", "IRONKV_LOG_LEVEL": "error"}).log.level == "debug"


def test_cluster_can_be_defined_by_the_environment_alone() -> None:
    nodes = '[{"id": "x", "host": "h", "port": 1, "cluster_port": 2}]'
    environ = {"IRONKV_CLUSTER_ENABLED": "yes", "IRONKV_CLUSTER_NODES": nodes, "IRONKV_NODE_ID": "x"}
    settings = load([], environ)
    assert [member.id for member in settings.cluster.nodes] == ["x"]
    assert (settings.server.port, settings.cluster.port) == (1, 2)


@pytest.mark.parametrize(
    ("text", "size"),
    [("1048576", 1 << 20), ("1mb", 1 << 20), ("1MB", 1 << 20), ("2000k", 2_000_000), (" 2 mb ", 2 << 20)],
)
def test_sizes_may_have_units(text: str, size: int) -> None:
    assert load([], {"IRONKV_LIMITS_MAX_PROPOSAL_BYTES": text}).limits.max_proposal_bytes == size


@pytest.mark.parametrize(
    ("key", "toml", "value"),
    [
        ("server.port", '" 7000 "', 7000),
        ("server.port", "7000.0", 7000),
        ("server.port", '"7000.0"', 7000),
        ("server.bind", '" 0.0.0.0 "', "0.0.0.0"),
        ("http.enabled", '"Off"', False),
        ("http.enabled", "0", False),
        ("http.tls", '"y"', True),
        ("limits.maxmemory", "1048576.0", 1 << 20),
    ],
)
def test_values_of_another_type_are_converted(write: Write, key: str, toml: str, value: object) -> None:
    section, _, name = key.partition(".")
    found = load(["--config", write(f"[{section}]\n{name} = {toml}")], {}).value(key)
    assert (found, type(found)) == (value, type(value))


# -- invalid settings in the file


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            "[server]\nport = 70000",
            "server.port = 70000 (node.toml): must be an integer from 0 to 65535",
        ),
        (
            '[server]\nport = "x"',
            'server.port = "x" (node.toml): must be an integer from 0 to 65535',
        ),
        ("[server]\nport = inf", "server.port = Infinity (node.toml): must be an integer from 0 to 65535"),
        (
            "[limits]\nmaxclients = true",
            "limits.maxclients = true (node.toml): must be an integer from 1 to 1000000",
        ),
        (
            '[limits]\nproto_max_bulk_len = "1tb"',
            'limits.proto_max_bulk_len = "1tb" (node.toml): must be a size from 1mb to 512mb',
        ),
        (
            '[limits]\nproto_max_bulk_len = "1gb"',
            'limits.proto_max_bulk_len = "1gb" (node.toml): must be a size from 1mb to 512mb',
        ),
        (
            '[raft]\nreads = "guess"',
            'raft.reads = "guess" (node.toml): must be "auto", "lease" or "read_index"',
        ),
        (
            '[server]\non_follower_write = "follow"',
            'server.on_follower_write = "follow" (node.toml): must be "reject", "readonly", "redirect" or '
            '"forward"',
        ),
        (
            '[journal]\nsync = "everysec"',
            "journal.sync (node.toml): no such setting; known settings are map_size, max_archive_backlog",
        ),
        (
            '[node]\nid = "a b"',
            'node.id = "a b" (node.toml): must be 1 to 64 letters, digits, `.`, `_` or `-`, '
            "beginning with a letter or digit",
        ),
        (
            '[node]\ndata_dir = ""',
            'node.data_dir = "" (node.toml): must be a non-empty string',
        ),
        ("[node]\nstart_command = 3", "node.start_command = 3 (node.toml): must be a string"),
        (
            '[cluster]\nenabled = "perhaps"',
            'cluster.enabled = "perhaps" (node.toml): must be true or false',
        ),
        (
            "[raft]\nheartbeat_ms = 200",
            "raft.election_timeout_ms = 300 (default): must be at least 400, twice raft.heartbeat_ms (200)",
        ),
        (
            "[raft]\nheartbeat_ms = 200\nelection_timeout_ms = 399",
            "raft.election_timeout_ms = 399 (node.toml): must be at least 400, twice raft.heartbeat_ms (200)",
        ),
        ("server = 3", "server = 3 (node.toml): must be a table: [server]"),
        (
            "[raft]\nheartbeet_ms = 50",
            "raft.heartbeet_ms (node.toml): no such setting; did you mean raft.heartbeat_ms?",
        ),
        ("[sever]\nport = 1", "sever (node.toml): no such setting; did you mean server?"),
        ("port = 1", "port (node.toml): no such setting; did you mean server.port?"),
        ("[server]\nreads = 1", "server.reads (node.toml): no such setting; did you mean raft.reads?"),
        (
            "[log]\ncolour = true",
            "log.colour (node.toml): no such setting; known settings are level, format, file",
        ),
        (
            "[zoo]\nape = 1",
            "zoo (node.toml): no such setting; known sections are node, server, cluster, tls, raft, limits, "
            "journal, archive, snapshot, disk, slowlog, latency, search, http, log, audit",
        ),
    ],
)
def test_a_wrong_setting_is_refused(write: Write, text: str, message: str) -> None:
    assert refusal(["--config", write(text)]) == message


@pytest.mark.parametrize("key", ["cluster.secret", "http.token", "server.requirepass"])
def test_a_message_does_not_show_a_secret(write: Write, key: str) -> None:
    section, _, name = key.partition(".")
    said = refusal(["--config", write(f"[{section}]\n{name} = 8125550199")])
    assert said.startswith(f"{key} = *** (node.toml): must be ")
    assert "8125550199" not in said


def test_all_wrong_settings_are_reported_at_once(write: Write) -> None:
    text = """[server]
port = 70000
bind = "127.0.0.1"
[raft]
heartbeet_ms = 5
[limits]
maxclients = -1
"""
    assert refusal(["--config", write(text)]).splitlines() == [
        "server.port = 70000 (node.toml): must be an integer from 0 to 65535",
        "raft.heartbeet_ms (node.toml): no such setting; did you mean raft.heartbeat_ms?",
        "limits.maxclients = -1 (node.toml): must be an integer from 1 to 1000000",
    ]


def test_wrong_settings_of_all_sources_are_reported_at_once(write: Write) -> None:
    flags = ["--config", write("[server]\nport = -1\n[snapshot]\nkeep = 3\nretain = 2"), "--prot", "7"]
    said = refusal(flags, {"IRONKV_SEVER_PORT": "1", "IRONKV_LOG": "loud"}).splitlines()
    assert [line.split(" ", 1)[0] for line in said] == [
        "--prot:", "server.port", "snapshot.keep", "log.level", "sever"
    ]  # fmt: skip


def test_contradictions_are_reported_with_invalid_settings(write: Write) -> None:
    """A contradiction to an invalid setting is none: nobody knows which value was meant."""
    text = '[node]\nid = "a"\n[server]\nport = 5\non_follower_write = "foward"\n'
    text += "[raft]\nelection_timeout_ms = 60\n"
    said = refusal(["--cluster", "--config", write(text + NODES)]).splitlines()
    assert [line.partition(" ")[0] for line in said] == [
        "server.on_follower_write", "raft.election_timeout_ms", "server.port",
    ]  # fmt: skip
    for wrong in ('id = "a b"', 'id = "a"\n[raft]\nheartbeat_ms = 0'):
        text = f"[node]\n{wrong}\n[server]\nport = 7000\n"
        said = refusal(
            ["--cluster", "--config", write(text + NODES)], {"IRONKV_RAFT_ELECTION_TIMEOUT_MS": "60"}
        )
        assert len(said.splitlines()) == 2, said


def test_all_contradictions_are_reported_at_once(write: Write) -> None:
    text = '[node]\nid = "a"\n[server]\nport = 5\n[raft]\nheartbeat_ms = 200\n' + NODES
    said = refusal(["--cluster", "--config", write(text)]).splitlines()
    assert [line.partition(" ")[0] for line in said] == ["raft.election_timeout_ms", "server.port"]


@pytest.mark.parametrize(
    ("before", "nodes", "message"),
    [
        (
            "",
            "",
            "cluster.nodes = [] (default): must be one [[cluster.nodes]] table per node",
        ),
        (
            '[node]\nid = "c"',
            NODES,
            'node.id = "c" (node.toml): must be an id from cluster.nodes: a or b',
        ),
        ("", NODES, 'node.id = "node1" (default): must be an id from cluster.nodes: a or b'),
        (
            '[node]\nid = "a"\n[server]\nport = 5',
            NODES,
            "server.port = 5 (node.toml): must be 1001, the port of a in cluster.nodes",
        ),
        (
            '[node]\nid = "a"',
            NODES.replace('"b"', '"a"'),
            'cluster.nodes.1.id = "a" (node.toml): must be an id that no other node has',
        ),
        (
            '[node]\nid = "a"',
            NODES.replace("10.0.0.2", "10.0.0.1"),
            "cluster.nodes.1.port = 1001 (node.toml): "
            "must be another port, because a already uses this one on the same host",
        ),
        (
            '[node]\nid = "a"',
            NODES.replace("cluster_port = 1002", "cluster_port = 1001"),
            "cluster.nodes.0.cluster_port = 1001 (node.toml): "
            "must be another port, because a already uses this one on the same host\n"
            "cluster.nodes.1.cluster_port = 1001 (node.toml): "
            "must be another port, because b already uses this one on the same host",
        ),
        (
            '[node]\nid = "a"',
            NODES.replace("port = 1001", "port = 0", 1),
            "cluster.nodes.0.port = 0 (node.toml): must be an integer from 1 to 65535",
        ),
        (
            '[node]\nid = "a"',
            NODES.replace("cluster_port = 1002", "", 1),
            "cluster.nodes.0.cluster_port (node.toml): missing; must be an integer from 1 to 65535",
        ),
        (
            '[node]\nid = "a"',
            NODES.replace("host", "hots", 1),
            "cluster.nodes.0.hots (node.toml): no such setting; did you mean cluster.nodes.0.host?",
        ),
    ],
)
def test_a_wrong_cluster_is_refused(write: Write, before: str, nodes: str, message: str) -> None:
    assert refusal(["--config", write(f"{before}\n[cluster]\nenabled = true\n{nodes}")]) == message


def test_a_wrong_list_of_nodes_is_refused(write: Write) -> None:
    for nodes in ("3", '"x"'):
        file = write(f"[cluster]\nnodes = {nodes}")
        assert refusal(["--config", file]) == (
            f"cluster.nodes = {nodes} (node.toml): must be one [[cluster.nodes]] table per node"
        )
    assert refusal(["--config", write("[cluster]\nnodes = [3]")]) == (
        "cluster.nodes.0 = 3 (node.toml): must be a table with id, host, port, cluster_port, http_port, "
        "announce_host, announce_port, announce_tls_port"
    )


def test_a_file_that_cannot_be_read_is_refused(write: Write) -> None:
    assert refusal(["--config", "nowhere.toml"]) == "nowhere.toml: No such file or directory"
    assert refusal(["--config", write("[server")]).startswith("node.toml: not valid TOML: ")


# -- invalid variables and flags


@pytest.mark.parametrize(
    ("variable", "text", "message"),
    [
        (
            "IRONKV_SERVER_PORT",
            "many",
            'server.port = "many" (IRONKV_SERVER_PORT): must be an integer from 0 to 65535',
        ),
        (
            "IRONKV_LOG",
            "loud",
            'log.level = "loud" (IRONKV_LOG): must be "debug", "info", "warning" or "error"',
        ),
        (
            "IRONKV_SERVER_PROT",
            "1",
            "server.prot (IRONKV_SERVER_PROT): no such setting; did you mean server.port?",
        ),
        (
            "IRONKV_SEVER_PORT",
            "1",
            "sever (IRONKV_SEVER_PORT): no such setting; did you mean server?",
        ),
        (
            "IRONKV_CLUSTER_NODES",
            "node1,node2",
            'cluster.nodes = "node1,node2" (IRONKV_CLUSTER_NODES): must be one [[cluster.nodes]] table '
            "per node",
        ),
    ],
)
def test_a_wrong_variable_is_refused(variable: str, text: str, message: str) -> None:
    assert refusal([], {variable: text}) == message


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--port x", 'server.port = "x" (--port): must be an integer from 0 to 65535'),
        ("--cluster --node-id n9", 'node.id = "n9" (--node-id): must be an id from cluster.nodes: '
         "node1, node2 or node3"),
        ("--cluster --port 7", "server.port = 7 (--port): must be 6379, the port of node1 in cluster.nodes"),
        (
            "--cluster --cluster-port 7",
            "cluster.port = 7 (--cluster-port): must be 6380, the cluster_port of node1 in cluster.nodes",
        ),
        ("--prot 7", "--prot: no such flag; did you mean --port?"),
        ("--requirepas hidden", "--requirepas: no such flag; did you mean --requirepass?"),
        ("--requirepass=hidden words", "--requirepass: takes one value"),
        ("--reads lease", "--reads: no such flag; did you mean --raft.reads?"),
        ("--raft.raeds lease", "raft.raeds (--raft.raeds): no such setting; did you mean raft.reads?"),
        ("--maxmemory much", "--maxmemory: argument must be a memory value"),
        ("-x", "-x: no such flag; see --help"),
        ("a.conf --config b.toml", "only one settings file may be given; see --help"),
        ("--port 7 redis.conf", "--port: takes one value; the settings file comes before all flags"),
        ("--port", "--port: takes one value"),
    ],
)  # fmt: skip
def test_a_wrong_flag_is_refused(flags: str, message: str) -> None:
    assert refusal(flags.split()) == message


def test_a_directory_in_latin_1_is_refused_with_the_real_reason() -> None:
    assert refusal(["--dir", "caf\udce9"]).endswith("(--dir): must be valid UTF-8")


def test_version_and_help_are_printed(capsys: pytest.CaptureFixture[str]) -> None:
    for flag, said in (("--version", f"ironkv {__version__}"), ("--help", "--cluster-port PORT")):
        assert serve([flag], "ironkv serve") == 0
        assert said in capsys.readouterr().out


# -- changes at run time


def test_live_settings_can_be_changed() -> None:
    settings = load([], {})
    limits = settings.limits
    settings.change({"limits.maxclients": "100", "limits.proto_max_bulk_len": "2mb", "log.level": "debug"})
    assert (limits.maxclients, limits.proto_max_bulk_len, settings.log.level) == (100, 2 << 20, "debug")


def test_change_of_several_settings_is_atomic() -> None:
    settings = load([], {})
    with pytest.raises(ConfigError) as caught:
        settings.change({"limits.maxclients": 100, "log.level": "loud"})
    assert str(caught.value) == (
        'log.level = "loud" (CONFIG SET): must be "debug", "info", "warning" or "error"'
    )
    assert settings.limits.maxclients == 10_000


def test_other_settings_cannot_be_changed() -> None:
    settings = load([], {})
    for key in set(keys(Settings)) - LIVE:
        with pytest.raises(ConfigError, match=f"{key}: cannot be changed while the node runs"):
            settings.change({key: settings.value(key)})


@pytest.mark.parametrize(
    "service", ["IRONKV", "IRONKV_CLUSTER", "IRONKV_SERVER", "IRONKV_NODE1", "IRONKV_HTTP"]
)
def test_the_variables_of_a_kubernetes_service_are_no_settings(service: str) -> None:
    variables = {
        "SERVICE_HOST": "10.0.0.11", "SERVICE_PORT": "6379", "SERVICE_PORT_REDIS": "6379",
        "PORT": "tcp://10.0.0.11:6379", "PORT_6379_TCP": "tcp://10.0.0.11:6379", "PORT_6379_TCP_PROTO": "tcp",
        "PORT_6379_TCP_PORT": "6379", "PORT_6379_TCP_ADDR": "10.0.0.11",
    }  # fmt: skip
    assert load([], {f"{service}_{name}": value for name, value in variables.items()}) == load([], {})
