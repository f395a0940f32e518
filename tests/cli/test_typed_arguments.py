"""The tools read times, passwords, paths and files as people type and save them."""

import gzip
import os
import ssl
import subprocess
import time
from argparse import ArgumentTypeError
from datetime import datetime
from pathlib import Path

import pyrage
import pytest

from ironkv import exit_status
from ironkv.admin.local.nodes import NodeFileSettings
from ironkv.cli.__main__ import main
from ironkv.cli.arguments import UnixMs, index_or_time, log_point
from ironkv.cli.online.connection_options import with_environment
from ironkv.cli.parser import build_parser, parse, subparsers
from ironkv.cli.production import credentials
from ironkv.cli.production.inventory import AUTHORITY, AUTHORITY_KEY, read_secret, secret_in_shell
from ironkv.modules.migration.cli.migrate import source_login
from ironkv.system import tls
from ironkv.testing import Server
from tests.cli.conftest import fill
from tests.support.saved_settings import SECRET, saved_forms

pytestmark = pytest.mark.system


@pytest.fixture
def berlin():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


def said(capsys, *words, status=0):
    assert main([*map(str, words)]) == status
    return capsys.readouterr().err


# -- times


@pytest.mark.parametrize(
    "text",
    [
        "2027-01-05 14:01", "2027-01-05T14:01:00", "2027-01-05T13:01Z", "2027-01-05T08:01:00.000-05:00",
        "1799154060000", "2027-01-05 14:01:00,000", "2027-01-05T14:01:00,000000000+01:00",
    ],
)  # fmt: skip
def test_documented_times(berlin, text):
    for parsed in (index_or_time(text), log_point(text)):
        assert (type(parsed), parsed) == (
            UnixMs,
            1000 * datetime.fromisoformat("2027-01-05T13:01Z").timestamp(),
        )


@pytest.mark.parametrize(
    "text",
    [
        "2027-01-05 14.01", "2026-11-23_10-15", "2026-11-23T10-15", "2026-11-23 10:15-30",
        "2026-11-23 14", "14:01.5", "2026-W48-1", "20261123T1015", "23.11.2026 10:15", "10:15 pm", "4,711",
        "2026-11-23 14:01,5", "2026-02-30 10:15", "14.01",
    ],
)  # fmt: skip
def test_other_times_are_refused_with_the_forms(text):
    for kind in (index_or_time, log_point):
        with pytest.raises(ArgumentTypeError, match="'2026-11-23 10:15' or 2026-11-23T10:15:00Z"):
            kind(text)


def test_a_date_stands_for_its_beginning(berlin):
    assert log_point("2026-11-23") == log_point("2026-11-22T23:00Z")


@pytest.mark.parametrize("text", ["2026-10-25 02:30", "2026-03-29 02:30"])
def test_a_time_at_the_change_of_the_clocks_needs_its_zone(berlin, text):
    with pytest.raises(ArgumentTypeError, match="add Z or an offset"):
        log_point(text)


def test_the_tool_says_what_it_has_understood(builder, capsys):
    fill(builder)
    path = builder.stop()
    moment = "2027-01-15T08:00:00.034Z"
    state = f"the data is that of entry 34, written at {moment}"
    assert f"--at {moment}: {state}" in said(capsys, "dump", path, "--at", moment)
    assert f"--at: {state}" in said(capsys, "export", path, f"{path}.rdb", "--at", 34)
    for option in ("--from", "--to"):
        assert f"{option} {moment} is entry 34," in said(capsys, "dump", path, "--log", option, moment)


@pytest.mark.parametrize(
    "words", ["--at 999", "--at 2030-01-01T00:00Z", "--log --from 999", "--log --from 2030-01-01T00:00Z"]
)
def test_a_point_outside_the_log_is_refused_with_its_range(builder, capsys, words):
    fill(builder)
    error = said(capsys, "dump", builder.stop(), *words.split(), status=exit_status.FAILED)
    first = 29 if "--log" in words else 33  # the snapshot is at entry 33
    assert f"entries {first} to 35 (2027-01-15T08:00:00.0{first}Z to 2027-01-15T08:00:00.035Z)" in error


def test_a_time_before_the_first_write_is_outside_the_log(builder, capsys):
    builder.write("SET a 1")
    path = builder.stop()
    error = said(capsys, "export", path, f"{path}.rdb", "--at", "2020-01-01", status=exit_status.FAILED)
    assert "out of reach" in error
    assert "is before the first entry" in said(capsys, "dump", path, "--log", "--to", "2020-01-01")


@pytest.mark.parametrize("words", ["--at", "--log --from", "--log --to"])
def test_unix_seconds_are_recognized(builder, capsys, words):
    fill(builder)
    error = said(capsys, "dump", builder.stop(), *words.split(), 1799154060, status=exit_status.FAILED)
    assert "If you mean Unix seconds, write 2027-01-05T13:01:00Z" in error
    assert "omit" not in error


# -- passwords


@pytest.mark.parametrize("name", ["IRONKV_PASSWORD", "REDISCLI_AUTH"])
def test_a_node_and_its_tools_agree_about_one_secret(tmp_path, monkeypatch, capsys, name):
    secret = " two words \n"
    with Server(parent=tmp_path, environment={"IRONKV_SERVER_REQUIREPASS": secret}) as server:
        assert "ends with a line break" in server.log_path.read_text()
        said(capsys, "backup", tmp_path / "a.backup", "-p", server.port, "-a", secret)
        monkeypatch.setenv(name, secret)
        said(capsys, "backup", tmp_path / "b.backup", "-p", server.port)
        monkeypatch.setenv(name, "\n")
        error = said(capsys, "status", "-p", server.port, status=exit_status.USAGE)
        assert f"{name} contains only a line break" in error


def test_other_secrets_lose_their_line_break(monkeypatch):
    monkeypatch.setenv("IRONKV_SOURCE_PASSWORD", "pw\n")
    assert source_login(parse(["status"]), "", None, tls=False).password == "pw"
    assert credentials.from_environment("s3://b", {"AWS_ACCESS_KEY_ID": "id\n"}) == {
        "AWS_ACCESS_KEY_ID": "id"
    }


# -- paths


def test_each_path_of_the_options_may_have_a_tilde(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", "/home/ann")
    monkeypatch.chdir(tmp_path)
    checked = 0
    for name, parser in subparsers(build_parser()).items():
        for action in parser._actions:
            is_path = str(action.metavar).partition("|")[0] in (
                "FILE",
                "DIR",
                "PATH",
                "NEW",
                "BUNDLE",
                "TOML",
            )
            if is_path and name not in ("serve", "relocate", "config print"):  # these read a node's settings
                assert str((action.type or str)("~/x")) == "/home/ann/x", (name, action.dest)
                checked += 1
    assert checked > 50
    assert parse(["restore", "f", "--into", "a=~/x"]).into == {"a": Path("/home/ann/x")}
    monkeypatch.setenv("IRONKV_CACERT", "~/ca.crt")
    assert with_environment(parse(["status"])).cacert == "/home/ann/ca.crt"


def test_an_existing_directory_named_tilde_is_reported(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    Path("~/shop").mkdir(parents=True)
    assert f"write either {tmp_path}/~/shop or" in said(capsys, "dump", "~/shop", status=exit_status.USAGE)


# -- files


@saved_forms
def test_the_files_of_init_in_any_encoding(tmp_path, capsys, saved):
    folder = tmp_path / "production"
    said(capsys, "init", "--dir", folder, "a.example", "b.example", "c.example")
    admin = read_secret(folder / "admin.secret")
    for file in (
        *folder.glob("*.secret"),
        folder / "settings.toml",
        folder / AUTHORITY,
        folder / AUTHORITY_KEY,
    ):
        file.write_bytes(saved(file.read_text()))
    said(capsys, "init", "--dir", folder)
    script = f'printf %s "{secret_in_shell("cat admin.secret")}"'
    assert subprocess.check_output(["sh", "-c", script], cwd=folder, text=True) == admin
    assert read_secret(folder / "admin.secret") == admin
    assert not [*folder.glob("*.old")], "no password has changed"
    own = str(folder / AUTHORITY), str(folder / AUTHORITY_KEY), str(folder / AUTHORITY)
    assert len(tls.server_context(tls.Files(*own)).get_ca_certs()) == 1
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_authorities(context, folder / AUTHORITY)
    assert len(context.get_ca_certs()) == 1


@saved_forms
def test_other_files_in_any_encoding(tmp_path, saved):
    file = tmp_path / "node1.toml"
    file.write_bytes(saved(f'[server]\nrequirepass = "{SECRET}"\n[node]\ndata_dir = "~/shop"\n'))
    settings = NodeFileSettings.read(file)
    assert (settings.password, settings.data_dir) == (SECRET, os.path.expanduser("~/shop"))
    file.write_bytes(saved("AWS_REGION=eu\n"))
    assert credentials.from_file(file) == {"AWS_REGION": "eu"}


@saved_forms
def test_keys_of_age_in_any_encoding(tmp_path, saved):
    age = pytest.importorskip("pyrage")
    from ironkv.modules.archive.cli import backups

    key = age.x25519.Identity.generate()
    (tmp_path / "key").write_bytes(saved(f"# created: today\n{key}\n"))
    (tmp_path / "public").write_bytes(saved(f"{key.to_public()}\n"))
    assert [*map(str, backups.identities_in([tmp_path / "key"]))] == [str(key)]
    options = parse(["backup", "f", "-R", str(tmp_path / "public")])
    assert [*map(str, backups.recipients(options))] == [str(key.to_public())]


AOF = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$3\r\na\nb\r\n"


def imported(capsys, path, status=0):
    return said(capsys, "import", path, "--into", f"node1={path}.data", status=status)


def test_an_append_only_directory_from_a_mac(tmp_path, capsys):
    folder = tmp_path / "appendonlydir"
    folder.mkdir()
    files = {"appendonly.aof.manifest": b"file a.aof seq 1 type i\n", "a.aof": AOF}
    for name, content in files.items():
        (folder / name).write_bytes(content)
        (folder / f"._{name}").write_bytes(b"\0\5\26\7\0\2\0\0Mac OS X")
    imported(capsys, folder)
    assert main(["dump", f"{folder}.data", "--key", "k", "--format", "resp"]) == 0
    assert "a\nb" in capsys.readouterr().out


@pytest.mark.parametrize("kind", ["aof", "rdb", "backup", "encrypted"])
@pytest.mark.parametrize(
    ("change", "cause"),
    [
        (gzip.compress, "compressed with gzip"),
        (lambda data: data.replace(b"\n", b"\r\n"), "line ends"),
        (lambda data: data.decode("latin-1").encode("utf-16"), "saved as text"),
    ],
)
def test_a_change_in_transit_is_named(tmp_path, capsys, kind, change, cause):
    file = tmp_path / "file"
    file.write_bytes(AOF if kind != "backup" else b"IRONKV BACKUP 1\n" + bytes(40))
    if kind == "rdb":
        imported(capsys, file)
        said(capsys, "export", f"{file}.data", file, "--force")
    if kind == "encrypted":
        key = pyrage.x25519.Identity.generate()
        (tmp_path / "key").write_text(str(key))
        (tmp_path / "key").chmod(0o600)
        file.write_bytes(pyrage.encrypt(file.read_bytes(), [key.to_public()]))
    changed = tmp_path / "changed"
    changed.write_bytes(change(file.read_bytes()))
    if kind == "backup":
        assert cause in said(capsys, "dump", changed, status=exit_status.FATAL_ERROR)
    elif kind == "encrypted":
        words = "dump", changed, "--identity", tmp_path / "key"
        assert cause in said(capsys, *words, status=exit_status.FATAL_ERROR)
    else:
        assert cause in imported(capsys, changed, exit_status.FATAL_ERROR)
