"""redis.conf and the flags of redis-server: what they set, what is ignored or refused, and CONFIG REWRITE."""

import hashlib
import io
import json
import stat
import sys
from pathlib import Path

import pytest

from ironkv.cli.__main__ import main
from ironkv.config.directives import NO_EFFECT, UNSUPPORTED
from ironkv.config.parameters import PARAMETERS
from ironkv.config.settings import LIVE, ConfigError, Settings
from ironkv.config.sources import load
from ironkv.errors import CommandError
from ironkv.features.acl.acl_file import read_users
from ironkv.features.management.config_rewrite import rewrite

DEBIAN = Path("/etc/redis/redis.conf")
FILE = Path("redis.conf")


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("ironkv.config.sources.default_maxmemory", lambda: 0)


def loaded(text: str, *flags: str) -> Settings:
    FILE.write_bytes(text.encode("utf-8", "surrogateescape"))
    return load([str(FILE), *flags], {})


def refusal(text: str, *flags: str) -> str:
    with pytest.raises(ConfigError) as caught:
        loaded(text, *flags)
    return str(caught.value)


@pytest.mark.parametrize(
    ("text", "key", "value"),
    [
        ("  PORT   7000  ", "server.port", 7000),
        ("port 1\r\n# it's a comment\r\nport 2\r\n", "server.port", 2),
        ('requirepass "a b\\x21#"', "server.requirepass", "a b!#"),
        ("requirepass 'a=b'", "server.requirepass", "a=b"),
        ("bind 127.0.0.1 -::1", "server.bind", "127.0.0.1 -::1"),
        ("port 1", "server.bind", "* -::*"),
        ("port 1", "node.data_dir", "."),
        ("maxmemory 1GB", "limits.maxmemory", 1 << 30),
        ("maxmemory-clients 10%\nmaxmemory 1000", "limits.maxmemory_clients", 100),
        ("maxmemory-policy ALLKEYS-LRU", "limits.maxmemory_policy", "allkeys-lru"),
        ("loglevel verbose", "log.level", "info"),
        ("lua-time-limit 7", "limits.busy_reply_threshold", 7),
        ("client-output-buffer-limit pubsub 2mb 1mb 5", "limits.pubsub_output_soft", 1 << 20),
        ("logfile a.log\ndir /d", "log.file", "/d/a.log"),
        ('logfile ""\ndir /d', "log.file", ""),
        ("dir /d\npidfile /run/a.pid", "node.pidfile", "/run/a.pid"),
        ('tls-protocols "TLSv1.3"', "tls.min_version", "TLSv1.3"),
        ("tls-replication yes", "tls.cluster", True),
        ("port 0\ntls-port 7000", "server.port", 7000),
        ("port 0\nunixsocket s", "http.enabled", False),
        ("port 0", "http.port", 0),
        ("raft.reads lease", "raft.reads", "lease"),
    ],
)
def test_directives_are_applied(text: str, key: str, value: object) -> None:
    assert loaded(text).value(key) == value


def test_flags_are_directives() -> None:
    words = "--port 7000 --requirepass -x --maxmemory=1gb --save --bind ::1 -127.0.0.2 --dir d --http.port 0"
    settings = load(words.split(), {})
    assert (settings.server.port, settings.server.requirepass, settings.http.port) == (7000, "-x", 0)
    assert (settings.limits.maxmemory, settings.node.data_dir) == (1 << 30, "d")
    assert (settings.server.bind, settings.server.host, settings.ignored) == (
        "::1 -127.0.0.2",
        "::1",
        ("save",),
    )


def test_flags_override_the_environment_which_overrides_the_file() -> None:
    FILE.write_text("port 1\ntimeout 1\nmaxclients 1\n")
    settings = load([str(FILE), "--port", "3"], {"IRONKV_SERVER_PORT": "2", "IRONKV_SERVER_TIMEOUT": "2"})
    assert (settings.server.port, settings.server.timeout, settings.limits.maxclients) == (3, 2, 1)
    sources = [settings.sources[key] for key in ("server.port", "server.timeout", "limits.maxclients")]
    assert sources == ["--port", "IRONKV_SERVER_TIMEOUT", "redis.conf:3"]


def test_the_file_may_be_standard_input(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"port 7000\n")))
    settings = load(["-"], {})
    assert (settings.server.port, settings.config_file) == (7000, "")


def test_directives_without_effect_are_listed_once() -> None:
    text = "save 60 1\nsave 5 9\ndaemonize yes\nslave-read-only yes\ncluster-enabled no\ndatabases 16\nport 1"
    assert loaded(text).ignored == ("save", "daemonize", "slave-read-only", "cluster-enabled", "databases")


def test_each_directive_has_one_meaning() -> None:
    names = [*" ".join(NO_EFFECT.values()).split(), *UNSUPPORTED, *PARAMETERS]
    assert len(names) == len(set(names))


def test_directives_and_options_of_modules_are_obeyed_or_ignored() -> None:
    settings = loaded(
        "loadmodule redisearch.so NOGC MAXSEARCHRESULTS -1 workers 4 DEFAULT_DIALECT 2 _NUMERIC_COMPRESS no\n"
        "loadmodule redisbloom.so ERROR_RATE 0.01 CF_MAX_EXPANSIONS 9\n"
        "loadmodule libsearch.so --reader-threads 2\n"
        "search-timeout 1000\nsearch-on-timeout fail\nsearch-min-prefix 2\nts-num-threads 3"
    )
    search = settings.search
    assert (search.timeout_ms, search.default_dialect, search.max_search_results) == (1000, 2, 1 << 31)
    assert settings.ignored == ("search-on-timeout", "search-min-prefix", "ts-num-threads")
    assert "MINPREFIX: not supported" in refusal("loadmodule redisearch.so MINPREFIX 1")
    assert "the module has no option SPEED" in refusal("loadmodule redisearch.so SPEED 1")


def test_only_the_modules_that_are_built_in_may_be_loaded() -> None:
    accepted = "loadmodule /usr/lib/redis/modules/rejson.so\nloadmodule ./redisearch.so MAXSEARCHRESULTS 10"
    said = refusal(f"{accepted}\nloadmodule ./redistimeseries.so")
    assert said.startswith(
        "loadmodule (redis.conf:3): not supported; IronKV loads no modules, and MODULE LIST names"
    )


@pytest.mark.parametrize(
    "line",
    [
        "replicaof 10.0.0.1 6379", "slaveof 10.0.0.1 6379", 'rename-command FLUSHALL ""', "loadmodule a.so",
        "cluster-enabled yes", "search-min-stem-len 2", "search-default-scorer TFIDF", "bf-error-rate 0.001",
        "min-slaves-to-write 1", "databases 17",
        "tls-ciphers HIGH", "tls-protocols TLSv1.1", "sentinel monitor a 10.0.0.1 6379 2",
    ],
)  # fmt: skip
def test_unsupported_directives_are_refused_by_name(line: str) -> None:
    said = refusal(f"port 7000\n{line}")
    assert said.startswith(f"{line.split()[0]} (redis.conf:2): not supported; ")
    assert "hidden" not in said


def test_the_default_user_that_redis_writes_is_accepted() -> None:
    line = "user default on {} sanitize-payload ~* &* +@all\n"
    assert loaded(line.format("nopass")).ignored == ("user",)
    with_hash = line.format("#" + hashlib.sha256(b"x").hexdigest())
    assert loaded(with_hash + "requirepass x").server.requirepass == "x"
    assert loaded(with_hash).server.users, "otherwise the node would have no password"


def test_all_wrong_lines_are_reported_at_once() -> None:
    assert refusal("port 70000\nmaxmemmory 1\ntimeout\nprotected-mode 1\n").splitlines() == [
        "maxmemmory (redis.conf:2): no such directive; did you mean maxmemory?",
        "timeout (redis.conf:3): takes one value",
        "protected-mode (redis.conf:4): argument must be 'yes' or 'no'",
        'server.port = "70000" (redis.conf:1): must be an integer from 0 to 65535',
    ]
    assert refusal('port 1\nrequirepass "hidden') == "redis.conf:2: unbalanced quotes"


def test_included_files_are_read_in_their_place() -> None:
    Path("1.inc").write_text("port 1\ntimeout 1\n")
    Path("2.inc").write_text("port 2\nmaxclients 2\n")
    settings = loaded("timeout 9\ninclude *.inc\ninclude *.none\nmaxclients 9")
    assert (settings.server.port, settings.server.timeout, settings.limits.maxclients) == (2, 1, 9)
    assert refusal("include redis.conf") == "include (redis.conf:1): redis.conf includes itself"
    assert refusal("include gone") == "include (redis.conf:1): gone: No such file or directory"


def test_stock_file_of_debian_is_accepted() -> None:
    try:
        settings = loaded(DEBIAN.read_text())
    except OSError:
        pytest.skip(f"{DEBIAN} cannot be read")
    assert {"daemonize", "appendonly"} <= set(settings.ignored)


# -- CONFIG REWRITE


def rewritten(text: str, changes: dict[str, object]) -> str:
    """Change settings and rewrite the file. Check that it then gives these settings, and return its text."""
    settings = loaded(text)
    settings.change(changes)
    rewrite(str(FILE), settings, changes)
    assert load([str(FILE)], {}) == settings
    after = FILE.read_bytes()
    rewrite(str(FILE), settings, changes)
    assert FILE.read_bytes() == after
    return after.decode("utf-8", "surrogateescape")


@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_rewrite_changes_only_the_deciding_lines(end: str) -> None:
    before = (
        "# caf\udce9\ntimeout 1\nsave 60 1\n\ntimeout 2\nlua-time-limit 1\nrequirepass x\n"
        "snapshot.interval_s 1\n"
        "client-output-buffer-limit pubsub 3 2 1\nclient-output-buffer-limit replica 3 2 1\n"
    )
    changes = {
        "server.timeout": 5, "limits.busy_reply_threshold": 6, "server.requirepass": "", "log.level": "error",
        "snapshot.interval_s": 7, "limits.pubsub_output_soft": 1,
    }  # fmt: skip
    assert rewritten(before.replace("\n", end), changes) == (
        '# caf\udce9\ntimeout 1\nsave 60 1\n\ntimeout 5\nlua-time-limit 6\nrequirepass ""\n'
        "snapshot.interval_s 7\n"
        "client-output-buffer-limit pubsub 3 1 1\nclient-output-buffer-limit replica 3 2 1\n"
        "loglevel nothing\n"
    ).replace("\n", end)


def test_rewrite_overrides_an_included_file_and_keeps_the_mode() -> None:
    Path("more").write_text("timeout 2\n")
    FILE.touch()
    FILE.chmod(0o640)
    assert (
        rewritten("timeout 1\ninclude more", {"server.timeout": 3}) == "timeout 1\ninclude more\ntimeout 3\n"
    )
    assert Path("more").read_text() == "timeout 2\n"
    assert stat.S_IMODE(FILE.stat().st_mode) == 0o640


@pytest.mark.parametrize("key", sorted(LIVE))
def test_rewrite_writes_a_directive_of_redis_or_nothing(key: str) -> None:
    value = str(Path("a b").absolute()) if key.endswith("_file") else Settings().value(key)
    try:
        added = rewritten("dir d\n", {key: value}).removeprefix("dir d\n")
    except CommandError:
        assert FILE.read_text() == "dir d\n"
        assert key.startswith(("snapshot.", "slowlog.", "limits.", "journal.", "raft.", "cluster."))
    else:
        assert "." not in added.split()[0]


# -- ironkv config


def test_print_shows_sources_and_hides_secrets(capsys: pytest.CaptureFixture[str]) -> None:
    FILE.write_text("requirepass hidden\nsave 1 1\n")
    assert main(["config", "print", "redis.conf", "--port", "7000"]) == 0
    lines = {" ".join(line.split()) for line in capsys.readouterr().out.splitlines()}
    assert {
        'server.requirepass = "***" # redis.conf:1', "server.port = 7000 # --port",
        "http.port = 9000 # default", "# save",
    } <= lines  # fmt: skip
    assert main(["config", "print", "--json", "--timeout", "3"]) == 0
    shown = json.loads(capsys.readouterr().out)["settings"]
    assert shown["server.timeout"] == {"value": 3, "source": "--timeout"}


def test_converted_file_has_the_same_settings(capsys: pytest.CaptureFixture[str]) -> None:
    settings = loaded("requirepass 'a\"b'\nmaxmemory 1gb\ndir d\nlogfile log\nport 0\nunixsocket s\nhz 10")
    assert main(["config", "convert", "redis.conf", "node.toml"]) == 0
    assert load(["node.toml"], {}) == settings
    assert stat.S_IMODE(Path("node.toml").stat().st_mode) == 0o600
    assert main(["config", "convert", "redis.conf"]) == 0
    assert capsys.readouterr().out == Path("node.toml").read_text()


@pytest.mark.parametrize(
    ("words", "status"),
    [
        ("print gone.conf", 66), ("print --port x", 64), ("convert", 64), ("show", 64),
        ("convert bad.conf", 64), ("convert redis.conf redis.conf", 1),
        ("convert redis.conf no/such.toml", 66),
    ],
)  # fmt: skip
def test_bad_input_gets_one_line(words: str, status: int, capsys: pytest.CaptureFixture[str]) -> None:
    FILE.write_text("port 1\n")
    Path("bad.conf").write_text("loadmodule a.so\n")
    assert main(["config", *words.split()]) == status
    said = capsys.readouterr()
    assert (said.out, len(said.err.splitlines())) == ("", 1)
    assert FILE.read_text() == "port 1\n"


def test_one_argument_may_hold_a_flag_with_its_values() -> None:
    settings = load(["--maxmemory 128mb", '--save "" --requirepass "a=b c"', "--bind 127.0.0.1 -::1"], {})
    assert (settings.limits.maxmemory, settings.server.requirepass) == (128 << 20, "a=b c")
    assert settings.server.bind == "127.0.0.1 -::1"
    assert load(["--requirepass", "--a b"], {}).server.requirepass == "--a b"


@pytest.mark.parametrize(
    "words",
    [
        ["--requirepass 'hunter2"], ["--requirepass hunter2 more"], ["--requirpass hunter2"],
        ["--requirepass:hunter2"], ["requirepass hunter2"], ["none.conf --requirepass hunter2"],
        ["--port", "1 --requirepass hunter2"], ["--join", "redis://:hunter2@host:1"], ["-a hunter2"],
        ["--server.requirepass:hunter2", "x"], ["--aclfile a --user b >hunter2"],
    ],
)  # fmt: skip
def test_no_error_repeats_a_password(words: list[str]) -> None:
    with pytest.raises(ConfigError) as caught:
        load(words, {})
    assert "hunter2" not in str(caught.value)
    assert "hunter2" not in refusal("port 1\nrequirepass=hunter2")


def test_no_flag_is_swallowed_by_the_one_before() -> None:
    assert load(["--appendonly=yes --requirepass x"], {}).server.requirepass == "x"
    assert load(["--dir=data --requirepass=x"], {}).server.requirepass == "x"
    assert load(["--node.start_command", "start --dir a"], {}).node.start_command == "start --dir a"
    assert "requirepass" in refusal("appendonly yes requirepass x")


@pytest.mark.parametrize(
    "words",
    [
        ["--appendonly", "yes --requirepass hunter2"], ["--dir", "data --requirepass hunter2"],
        ["--masterauth=a --requirepass hunter2"], ["--save", "", "-requirepass", "hunter2"],
        ["--appendonly", "yes", "with-a-password.conf"],
    ],
)  # fmt: skip
def test_password_inside_another_value_is_refused(words: list[str]) -> None:
    with pytest.raises(ConfigError) as caught:
        load(words, {})
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize(
    "words",
    [
        ["serve", "--requirepasshunter2"], ["serve", "--aclfile", "requirepass hunter2"],
        ["serve", "--include", "requirepass hunter2"], ["serve", "--user", "a", "+get>hunter2"],
        ["serve", "two-lines.conf"], ["dump", "redis://:hunter2@host"], ["status", "--askpass=hunter2"],
        ["config", "convert", "redis://:hunter2@host"],
        ["archive", "verify", "file:///none", "-i", "AGE-SECRET-KEY-1HUNTER2"],
    ],
)  # fmt: skip
def test_no_command_repeats_a_misplaced_secret(words: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    Path("two-lines.conf").write_text("requirepass\nhunter2\n")
    if words[0] == "serve":
        with pytest.raises(ConfigError) as caught:
            read_users(load(words[1:], {}))
        said = str(caught.value)
    else:
        assert main(words) != 0
        said = capsys.readouterr().err
    assert said
    assert "hunter2" not in said.lower()
