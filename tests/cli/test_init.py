"""`ironkv init`: its folder and its bundles. tests/guides/test_production.py runs a cluster from them."""

import contextlib
import os
import re
import shutil
import socket
import ssl
import subprocess
import sys
import threading
import tomllib
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from ironkv import exit_status
from ironkv.cli.__main__ import main
from ironkv.cli.online.connection_options import endpoints_from, tls_context
from ironkv.cli.parser import parse
from ironkv.cli.production import authority, bundle, credentials, init, inventory, node_file
from ironkv.config import sources
from ironkv.features.acl.acl_file import read_users
from ironkv.storage.directory import replacing
from ironkv.system import tls
from tests.programs import OPENSSL

pytestmark = pytest.mark.system  # certificates have the real time

FOLDER = init.DEFAULT_FOLDER
NODES = ("node1", "node2", "node3")


@pytest.fixture(autouse=True)
def empty_computer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    for name in (*credentials.FROM_ENVIRONMENT["s3"], "IRONKV_USER", "IRONKV_ENDPOINTS"):
        monkeypatch.delenv(name, raising=False)
    umask = os.umask(0)
    yield
    os.umask(umask)


def run(*words: str) -> int:
    return main(["init", *words])


def bundle_of(host: str) -> dict[str, bytes]:
    with (FOLDER / f"{host}.tar").open("rb") as stream:
        return bundle.unpack(stream)


def settings_of(host: str) -> Any:
    return tomllib.loads(bundle_of(host)[bundle.SETTINGS].decode())


def members_of(host: str) -> list[str]:
    return [node["host"] for node in settings_of(host)["cluster"]["nodes"]]


def snapshot() -> dict[str, bytes]:
    return {str(file.relative_to(FOLDER)): file.read_bytes() for file in FOLDER.rglob("*") if file.is_file()}


def test_secrets_stay_where_they_are_needed(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(*NODES) == 0
    public = {path.name for path in (FOLDER, *FOLDER.rglob("*")) if path.stat().st_mode & 0o077}
    assert public == {"ca.pem", "proxy.tar", "prometheus.yml", "ironkv-alerts.yml", "ironkv-ca.pem"}
    files = snapshot()
    printed = capsys.readouterr().out
    assert "There is no --archive" in printed
    assert not [
        name for name in files if name.endswith(".secret") and files[name].decode().strip() in printed
    ]
    for name in ("ca.key", "app.secret", "backup.secret", "monitor.secret"):
        assert files[name].strip() not in files["node1.tar"]
    assert files["node1.tar"].count(b"BEGIN PRIVATE KEY") == 1
    assert bundle_of("proxy").keys() == {"cluster.json", "ca.pem"}
    secrets = [content.strip() for name, content in files.items() if name.endswith(".secret")]
    assert files.pop("prometheus/ironkv-monitor.secret") == files["monitor.secret"]
    copied = b"".join(files[name] for name in files if name == "proxy.tar" or name.startswith("prometheus/"))
    assert not [secret for secret in (*secrets, b"PRIVATE KEY") if secret in copied]


def test_further_machine_is_told_from_one_for_the_application(capsys: pytest.CaptureFixture[str]) -> None:
    run(*NODES)
    assert "install - < ironkv-production/proxy.tar" in capsys.readouterr().out
    run("app1")
    assert "take that back with `ironkv init --remove app1" in capsys.readouterr().out


def test_key_in_the_operators_own_ca_file_stays_out_of_the_bundles() -> None:
    run(*NODES)
    key = (FOLDER / "ca.key").read_bytes()
    (FOLDER / "ca.pem").write_bytes(key + (FOLDER / "ca.pem").read_bytes())
    assert run() == 0
    assert [name for name, content in snapshot().items() if key in content] in (
        ["ca.key", "ca.pem"],
        ["ca.pem", "ca.key"],
    )
    assert not (FOLDER / "ca.pem").stat().st_mode & 0o077


@pytest.mark.parametrize("host", ["node1", "DB-1.Example.com", "10.0.0.1", f"{'a' * 52}.example.com"])
def test_bundle_has_valid_settings_and_a_certificate_for_its_host(host: str) -> None:
    assert run(host, "node2", "node3") == 0
    host = inventory.checked_host(host)
    for name, content in bundle_of(host).items():
        Path(name).write_bytes(content)
    settings = sources.load([bundle.SETTINGS], {})
    assert settings.cluster.nodes[0].id == settings.node.id
    assert tls.peer_rejection(tls.Files("node.pem", "node.pem", "ca.pem"), host) is None


def test_ipv6_address_in_a_folder_of_an_earlier_version_still_works() -> None:
    run(*NODES)
    file = FOLDER / "cluster.json"
    file.write_text(file.read_text().replace("node1", "fd00::1"))
    assert run("fd00::1") == 0
    assert settings_of("fd00::1")["node"]["id"] == "ip-fd00--1"


def make_own_ca(key: Path, certificate: Path, options: str = "") -> None:
    """Create a CA without the extension keyUsage, like a plain `openssl req -x509`."""
    request = "req -x509 -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    is_ca = "-addext basicConstraints=critical,CA:TRUE"
    words = f"{request} {is_ca} -subj /CN={certificate.stem} -keyout {key} -out {certificate} {options}"
    subprocess.run([OPENSSL.require(), *words.split()], check=True, capture_output=True)


def assert_certificate_works(host: str) -> None:
    for name, content in bundle_of(host).items():
        Path(name).write_bytes(content)
    assert tls.peer_rejection(tls.Files("node.pem", "node.pem", "ca.pem"), host) is None
    server = tls.server_context(tls.Files("node.pem", "node.pem", "ca.pem", clients="no"))
    for client in (tls.verifying_context("ca.pem"), tls_context("ca.pem")):
        to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
        connecting = client.wrap_bio(to_client, to_server, server_hostname=host)
        for side in (connecting, server.wrap_bio(to_server, to_client, server_side=True)):
            with pytest.raises(ssl.SSLWantReadError):
                side.do_handshake()
        connecting.do_handshake()


def test_own_ca_may_derive_its_key_identifier_in_any_way() -> None:
    run(*NODES)
    make_own_ca(FOLDER / "ca.key", FOLDER / "ca.pem", f"-addext subjectKeyIdentifier={'ab' * 20}")
    assert run() == 0
    assert_certificate_works("node1")


def test_own_intermediate_ca_needs_its_root(capsys: pytest.CaptureFixture[str]) -> None:
    run(*NODES)
    make_own_ca(Path("root.key"), Path("root.pem"))
    make_own_ca(FOLDER / "ca.key", FOLDER / "ca.pem", "-CA root.pem -CAkey root.key")
    before = snapshot()
    assert run() == exit_status.FATAL_ERROR
    assert "issuer certificate" in capsys.readouterr().err
    assert snapshot() == before

    (FOLDER / "ca.pem").write_bytes(before["ca.pem"] + Path("root.pem").read_bytes())
    assert run() == 0
    assert_certificate_works("node1")


def test_second_run_renews_only_the_certificates() -> None:
    run(*NODES, "--name=shop", "--maxmemory=6gb", "--proxy-port=6390")
    with (FOLDER / "settings.toml").open("a") as file:
        file.write("\n[raft]\npriority = 1  # my own\n")
    before = snapshot()
    old = bundle_of("node1")
    assert run() == 0
    changed = {name for name, content in snapshot().items() if content != before[name]}
    assert changed == {"cluster.json", "proxy.tar", *(f"{node}.tar" for node in NODES)}
    assert {name for name, content in bundle_of("node1").items() if content != old[name]} == {
        "cluster.json",
        "node.pem",
        "node.toml",
    }
    assert settings_of("node1")["raft"] == {"priority": 1}
    assert settings_of("node1")["limits"]["maxmemory"] == "6gb"


@pytest.mark.parametrize("words", [[], ["node4"], ["node4", "node5"], ["--name=shop2"]])
def test_change_in_the_wrong_directory_creates_no_cluster(words: list[str]) -> None:
    assert run(*words) == exit_status.USAGE
    assert not FOLDER.exists()


def test_change_in_an_empty_folder_creates_no_cluster() -> None:
    FOLDER.mkdir()  # such as the mount point of a volume that is still locked
    assert run("node4") == exit_status.USAGE
    assert not snapshot()


def test_no_bundle_of_a_larger_cluster_lists_only_its_own_machine() -> None:
    run("node1", "--name=shop")
    run("node2", "node3")
    assert members_of("node1") == [*NODES]
    run("node1")  # as somebody might do to replace that machine
    assert members_of("node1") == [*NODES]
    assert run("--remove=node2", "--remove=node3") == exit_status.USAGE
    assert run("a", "b", *(f"--remove={node}" for node in NODES)) == exit_status.USAGE
    assert run("node4", "--remove=node2") == 0
    assert members_of("node1") == ["node1", "node3", "node4"]
    assert not (FOLDER / "node2.tar").exists()


def test_interrupted_removal_is_completed_by_the_same_command(monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupted(file: Path) -> Any:
        if file.suffix == ".tar":
            raise KeyboardInterrupt
        return replacing(file)

    run(*NODES)
    with monkeypatch.context() as patch:
        patch.setattr(init, "replacing", interrupted)
        assert run("--remove=node2") != 0
    assert run("--remove=node2") == 0
    assert members_of("node1") == ["node1", "node3"]


@pytest.mark.parametrize("has_bundles", [False, True])
def test_removal_never_overwrites_an_edited_password(has_bundles: bool) -> None:
    """After ACL SETUSER, the edited file has the only password that the cluster accepts."""
    run(*NODES)
    (FOLDER / "admin.secret").write_text("the-only-one-that-works\n")
    if has_bundles:
        run()
    before = snapshot()
    assert run("--remove=node2") == exit_status.FAILED
    assert snapshot() == before
    run()
    (FOLDER / "admin.secret.old").unlink()
    run()
    assert run("--remove=node2") == 0
    assert (FOLDER / "admin.secret.old").read_text() == "the-only-one-that-works\n"


def test_users_in_the_settings_are_added_or_continue_the_rules() -> None:
    run(*NODES)
    lines = f"app -keys\nreport on #{'a' * 64} +@read\n"
    file = FOLDER / "settings.toml"
    file.write_text(file.read_text().replace("[server]\n", f'[server]\nusers = """\n{lines}"""\n'))
    assert run() == run() == 0
    tree = tomllib.loads(bundle_of("node1")[bundle.SETTINGS].decode())
    users = read_users(node_file.checked(tree, "node1"))
    assert {*users} == {b"default", b"admin", b"app", b"backup", b"monitor", b"report"}
    assert f"{node_file.USERS['app']} -keys\n" in tree["server"]["users"]
    secrets = dict.fromkeys(node_file.SECRETS, "any")
    assert node_file.own_settings(tree, "node1", NODES, secrets)["server"]["users"] == lines


def test_no_machine_has_the_password_of_a_user_in_the_settings() -> None:
    run(*NODES)
    lines = "# once >secret0\napp >secret1\nreport on '>secret 2' (~a:* +get)\n"
    file = FOLDER / "settings.toml"
    file.write_text(file.read_text().replace("[server]\n", f'[server]\nusers = """\n{lines}"""\n'))
    assert run() == run() == 0
    tree = tomllib.loads(bundle_of("node1")[bundle.SETTINGS].decode())
    assert "secret" not in tree["server"]["users"]
    users = read_users(node_file.checked(tree, "node1"))
    assert node_file.password_hash("secret1").encode() in users[b"app"].passwords
    assert users[b"report"].passwords == (node_file.password_hash("secret 2").encode(),)
    assert len(users[b"report"].selectors) == 1


def test_a_size_without_a_unit_gets_a_warning(capsys: pytest.CaptureFixture[str]) -> None:
    run(*NODES)
    file = FOLDER / "settings.toml"
    file.write_text(file.read_text().replace('"1gb"', '"6"'))
    assert run() == 0
    assert "maxmemory" in capsys.readouterr().err


@pytest.mark.parametrize(("status", "is_installed"), [(1, False), (0, True)])
def test_the_printed_steps_install_nothing_while_the_status_is_an_error(status, is_installed, capsys):
    run(*NODES)
    capsys.readouterr()
    assert run("--remove=node2") == 0
    steps = re.search(r"^  healthy.*?^  roll$", capsys.readouterr().out, re.MULTILINE | re.DOTALL)[0]
    stand_ins = f"ironkv() {{ return {status}; }}; ssh() {{ echo installed; }}\n"
    printed = subprocess.run(["bash", "-c", stand_ins + steps], capture_output=True, text=True, check=False)
    assert ("installed" in printed.stdout) == is_installed


def test_archive_credentials(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "of the $nodes")
    run(*NODES, "--archive=s3://backups/shop")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "the operator's own")
    run()
    assert bundle_of("node1")[inventory.CREDENTIALS] == b"AWS_SECRET_ACCESS_KEY='of the $nodes'\n"
    Path("file").write_text('# rotated\nexport AWS_ACCESS_KEY_ID="new"\n')
    run("--archive-credentials=file")
    assert bundle_of("node1")[inventory.CREDENTIALS] == b"AWS_ACCESS_KEY_ID='new'\n"
    for line in ("LD_PRELOAD=hidden", "hidden", "AWS_SESSION_TOKEN=hidden"):
        Path("file").write_text(line)
        assert run("--archive-credentials=file") == exit_status.USAGE
    printed = "".join(capsys.readouterr())
    assert "$nodes" not in printed
    assert "hidden" not in printed


@pytest.mark.parametrize(
    "words",
    [
        ["root@node4"], ["node4:7000"], ["../node4"], ["10.0.0.256"], ["proxy"], ["--maxmemory=lots"],
        ["--maxmemory=0"], ["--name=a b"], ["--archive=file:///backups"], ["--proxy-port=6999"],
        ["--remove=node9"], ["node4", "--remove=nod2"], ["fd00::4"], [f"{'a' * 53}.example.com"],
    ],
)  # fmt: skip
def test_bad_argument_changes_nothing(words: list[str]) -> None:
    run(*NODES)
    before = snapshot()
    assert run(*words) == exit_status.USAGE
    assert snapshot() == before


@pytest.mark.parametrize("text", ["[tls]\ncluster = false", "[raft]\nheartbeet_ms = 1", "[raft"])
def test_bad_setting_is_refused(text: str, capsys: pytest.CaptureFixture[str]) -> None:
    run(*NODES)
    with (FOLDER / "settings.toml").open("a") as file:
        file.write(text)
    assert run() == exit_status.USAGE
    assert "settings.toml" in capsys.readouterr().err


@pytest.mark.parametrize("name", ["app.secret", "ca.key", "settings.toml"])
def test_lost_file_is_not_replaced_silently(name: str) -> None:
    run(*NODES)
    (FOLDER / name).unlink()
    assert run() == exit_status.NO_INPUT


@pytest.mark.parametrize("user", ["admin", "app", "backup", "monitor", "default", "cluster", "http"])
def test_edited_password_is_reported_until_the_old_one_is_deleted(
    user: str, capsys: pytest.CaptureFixture[str]
) -> None:
    run(*NODES)
    working = (FOLDER / "admin.secret").read_bytes()
    assert "the old and the new" not in capsys.readouterr().out
    for password in ("the-first-new-password", "the-second-new-password", "the-second-new-password"):
        (FOLDER / f"{user}.secret").write_text(password)
        assert run() == 0
        printed, warnings = capsys.readouterr()
        assert f"rm {FOLDER}/{user}.secret.old &&" in printed
        assert password not in printed
        assert f"the old value of {user}.secret stays valid" in warnings
        assert bundle_of("node1")["admin.secret"] == working
        assert f"{endpoints_from(parse(['status', f'--dir={FOLDER}']))[0].password}\n".encode() == working

    (FOLDER / f"{user}.secret.old").unlink()
    assert run() == 0
    assert "the old and the new" not in capsys.readouterr().out
    assert bundle_of("node1")["admin.secret"].strip() == (FOLDER / "admin.secret").read_bytes().strip()


def test_lost_folder_is_rebuilt_from_a_machine(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "of the $nodes")
    run(*NODES, "--name=shop", "--maxmemory=6gb", "--proxy-port=6390", "--archive=s3://backups/shop")
    lost = snapshot()
    old = bundle_of("node2")
    old_settings = settings_of("node2")
    shutil.rmtree(FOLDER)
    Path("copy/generated").mkdir(parents=True)
    assert run("--from=copy") == exit_status.NO_INPUT
    installed_as = {"node.toml": "node2.toml", "archive.env": "generated/node2.env"}
    for name, content in old.items():
        Path("copy", installed_as.get(name, name)).write_bytes(content)
    Path("copy/app.secret").write_bytes(lost["app.secret"])
    assert run("--from=copy") == exit_status.NO_INPUT
    assert "write them into copy/backup.secret, copy/monitor.secret." in capsys.readouterr().err
    assert not snapshot()

    Path("copy/backup.secret").write_bytes(lost["backup.secret"])
    Path("copy/monitor.secret").write_text("a-new-password-of-monitor")
    assert run("--from=copy") == 0
    assert "the old and the new value of monitor.secret." in capsys.readouterr().out
    new = bundle_of("node2")
    before, after = (inventory.Inventory.parse(each["cluster.json"], "") for each in (old, new))
    assert after._replace(revisions=after.revisions[:-1]) == before
    assert (new["admin.secret"], new["archive.env"]) == (old["admin.secret"], old["archive.env"])
    new_settings = settings_of("node2")
    del old_settings["server"]["users"], new_settings["server"]["users"]
    assert new_settings == old_settings
    for certificate in (old["node.pem"], new["node.pem"]):
        assert bundle.certificate_rejection(certificate, new["ca.pem"], "node2", Path()) is None

    rebuilt = snapshot()
    assert run("--from=copy") == exit_status.USAGE
    assert snapshot() == rebuilt


def test_foreign_folder_is_left_alone() -> None:
    FOLDER.mkdir()
    (FOLDER / "ca.key").write_text("mine")
    assert run(*NODES) == exit_status.FAILED
    assert snapshot() == {"ca.key": b"mine"}


@pytest.mark.extended
def test_interrupted_run_is_completed_by_the_next(monkeypatch: pytest.MonkeyPatch) -> None:
    writes_left = 0

    def interrupted(file: Path) -> Any:
        nonlocal writes_left
        writes_left -= 1
        if writes_left == -1:
            raise KeyboardInterrupt
        return replacing(file)

    monkeypatch.setattr(init, "replacing", interrupted)
    for writes in range(100):
        writes_left = writes
        if run(*NODES) == 0:
            break
        earlier = [settings_of(file.stem) for file in FOLDER.glob("node*.tar")]
        assert run(*NODES) == 0
        assert all(each["cluster"] == settings_of("node3")["cluster"] for each in earlier)
        assert bundle_of("node3")["ca.pem"] == (FOLDER / "ca.pem").read_bytes()
        shutil.rmtree(FOLDER)
    assert 15 < writes < 99


def test_tools_connect_from_the_folder(monkeypatch: pytest.MonkeyPatch) -> None:
    run(*NODES)
    monkeypatch.setenv("REDISCLI_AUTH", "of the old Redis")
    found = endpoints_from(parse(["status", f"--dir={FOLDER}"]))
    assert [(each.host, each.port) for each in found] == [(node, 7000) for node in NODES]
    assert (found[0].user, found[0].password) == ("admin", (FOLDER / "admin.secret").read_text().strip())
    assert found[0].context is not None
    (other, *_) = endpoints_from(parse(["status", f"--dir={FOLDER}", "--user=monitor", "-a", "its own"]))
    assert (other.user, other.password) == ("monitor", "its own")


def test_doctor_names_the_commands_that_renew_an_expired_certificate(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def shake_hands() -> None:
        with contextlib.suppress(OSError):
            context.wrap_socket(node.accept()[0], server_side=True).close()

    with socket.create_server(("127.0.0.1", 0)) as node:
        run("127.0.0.1", "--name=shop")
        file = FOLDER / "cluster.json"
        file.write_text(file.read_text().replace(": 7000,", f": {node.getsockname()[1]},"))
        issuer = authority.Authority((FOLDER / "ca.key").read_bytes(), (FOLDER / "ca.pem").read_bytes())
        monkeypatch.setattr(authority, "CERTIFICATE_LIFE", timedelta(hours=-1))
        Path("node.pem").write_bytes(issuer.issue("127.0.0.1"))
        context = tls.server_context(tls.Files("node.pem", "node.pem", "", "no"))
        server = threading.Thread(target=shake_hands, daemon=True)
        server.start()
        assert main(["doctor", f"--dir={FOLDER}"]) == 2
        server.join()
    assert "run `ironkv init`, and then `ironkv install`" in capsys.readouterr().out


def test_password_of_one_cluster_is_not_sent_to_another(monkeypatch: pytest.MonkeyPatch) -> None:
    run(*NODES)
    run("test1", "--dir=staging", "--name=staging")
    monkeypatch.setenv("IRONKV_ENDPOINTS", "node1:7000,node2:7000,node3:7000")
    monkeypatch.setenv("IRONKV_USER", "admin")
    monkeypatch.setenv("IRONKV_PASSWORD", "of production")
    (staging,) = endpoints_from(parse(["status", "--dir=staging"]))
    assert (staging.user, staging.password) == ("admin", Path("staging/admin.secret").read_text().strip())
    assert endpoints_from(parse(["status", f"--dir={FOLDER}"]))[0].password == "of production"


def test_other_commands_do_not_load_cryptography() -> None:
    code = "import sys, ironkv.cli.parser as p; p.build_parser(); sys.exit('cryptography' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)
