"""The commands of production.md, from top to bottom, on five machines.

Only these things differ from the page: the installation links to this checkout instead of running pip,
`maxmemory` suits a small machine, and `ssh` and `systemctl` are the stand-ins of `machines.py`.
"""

from __future__ import annotations

import json
import shlex
import shutil
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.config import sources
from ironkv.testing import wait_for
from tests.guides.machines import Machines, machines
from tests.guides.production import SECRETS, blocks_of, settings_file
from tests.guides.sections import filled
from tests.programs import ANY_REDIS, OPENSSL, PROMETHEUS, SETPRIV

ROOT = Path(__file__).resolve().parents[2]
NODES = ("node1", "node2", "node3")
MACHINES = (*NODES, "app", "admin")

PROMETHEUS_PACKAGE = """\
id prometheus || useradd --system prometheus
install -d /etc/prometheus
cat > /etc/systemd/system/prometheus.service <<EOF
User=prometheus
StateDirectory=prometheus
ExecStart={program} --config.file=/etc/prometheus/prometheus.yml --storage.tsdb.path=/var/lib/prometheus
EOF
"""
"""What `apt install prometheus` leaves on a machine."""


def test_settings_file_is_valid(tmp_path: Path) -> None:
    file = tmp_path / "ironkv.toml"
    file.write_text(settings_file({name: f"the-long-secret-of-{name}" for name in SECRETS}))
    settings = sources.load([str(file), "--node-id", "node2"], {})
    assert settings.server.requirepass == "the-long-secret-of-admin"
    assert "app on >the-long-secret-of-app " in settings.server.users


@pytest.fixture
def site() -> Iterator[Machines]:
    # The usual temporary folder may be in memory, of which the doctor rightly warns.
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder, machines(Path(folder), MACHINES) as running:
        yield running


def installed_wheel(prefix: Path) -> Path:
    """Create what pip would install: the programs, and the data files that pyproject.toml lists."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    for target, patterns in project["tool"]["setuptools"]["data-files"].items():
        (prefix / target).mkdir(parents=True)
        for file in (file for pattern in patterns for file in ROOT.glob(pattern)):
            shutil.copy(file, prefix / target)
    (prefix / "bin").symlink_to(Path(sys.executable).parent)
    return prefix


def install(site: Machines, wheel: Path) -> None:
    (commands,) = blocks_of("Install IronKV")
    create_environment, run_pip, *others = commands.splitlines()
    assert "venv /opt/ironkv" in create_environment
    assert "pip install" in run_pip
    for name in MACHINES:
        site.run(name, "\n".join([f"cp -aT {wheel} /opt/ironkv", "chmod 755 /opt/ironkv", *others]))
    as_service = f"{SETPRIV.require()} --reuid ironkv --regid ironkv --clear-groups test -r"
    if site.attempt("node1", f"{as_service} {ROOT}/ironkv/__init__.py -a -x {sys.executable}")[0]:
        pytest.skip("NOT TESTED: the services run as another user, who cannot read this checkout")
    site.run("admin", f"ln -sf {ANY_REDIS.require().program('cli')} /usr/local/bin/redis-cli")
    site.run("admin", PROMETHEUS_PACKAGE.format(program=PROMETHEUS.require()))


def on_admin(site: Machines, commands: str) -> str:
    return site.run("admin", f"cd /srv/ironkv\n{commands}")


def as_user(site: Machines, user: str, command: str) -> str:
    """Send a command to node1 with redis-cli, and return the reply as text."""
    login = f"REDISCLI_AUTH=$(cat {user}.secret) redis-cli --user {user}"
    return on_admin(site, f"{login} -h node1 --tls --cacert ca.pem {command}")


def query_prometheus(site: Machines, query: str) -> list[str]:
    """Return the values of an instant query. There are none while Prometheus is starting."""
    fetch = "import sys, urllib.request; print(urllib.request.urlopen(sys.argv[1]).read().decode())"
    url = f"http://127.0.0.1:9090/api/v1/query?query={query}"
    status, output = site.attempt("admin", shlex.join([sys.executable, "-c", fetch, url]))
    return [] if status else [each["value"][1] for each in json.loads(output)["data"]["result"]]


def wait_until_healthy(site: Machines) -> None:
    _, status = blocks_of("Start the nodes")
    wait_for(lambda: site.attempt("admin", f"cd /srv/ironkv\n{status}")[0] == 0, "no error is left", pause=1)


def start_cluster(site: Machines) -> None:
    site.run("admin", *blocks_of("Create certificates and passwords"))
    (settings,) = blocks_of("Write the settings")
    on_admin(site, filled(settings, {"6gb": "256mb"}))
    start, _ = blocks_of("Start the nodes")
    on_admin(site, start)
    wait_until_healthy(site)


def connect_application(site: Machines) -> None:
    proxy, application = blocks_of("Connect the application")
    on_admin(site, proxy)
    password = on_admin(site, "cat app.secret").strip()
    site.run("app", f"APP_PASSWORD={password} {shlex.join([sys.executable, '-c', application])}")


def check_rights(site: Machines) -> None:
    assert "NOAUTH" in on_admin(site, "redis-cli -h node1 --tls --cacert ca.pem GET greeting")
    assert as_user(site, "app", "GET greeting") == "hello\n"
    assert "user=app" in as_user(site, "app", "CLIENT LIST")  # a worker of RQ 2 does not start without it
    for user, command in [
        ("app", "FLUSHALL"),
        ("app", "IRONKV BACKUP"),
        ("backup", "DEL greeting"),
        ("monitor", "GET greeting"),
        ("monitor", "CONFIG GET requirepass"),
    ]:
        assert "NOPERM" in as_user(site, user, command)
    visible = as_user(site, "monitor", "INFO everything")
    assert "maxmemory" in visible
    assert not [secret for secret in on_admin(site, "cat *.secret").split() if secret in visible]


def restart_all_nodes(site: Machines) -> None:
    """Run the loop of upgrade.md. With options that cannot work, it must stop before the first restart."""
    (loop,) = blocks_of("Rolling restart and upgrade", "upgrade.md")
    login = "cd /srv/ironkv\nexport IRONKV_PASSWORD=$(cat admin.secret)\n"

    def process_ids() -> set[str]:
        return {site.run(node, f"cat /run/ironkv@{node}.pid") for node in NODES}

    before = process_ids()
    status, output = site.attempt("admin", login + filled(loop, {"--tls --cacert ca.pem": ""}))
    assert status != 0, output
    assert process_ids() == before
    site.run("admin", login + loop)
    assert process_ids().isdisjoint(before)


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.timeout(600)
def test_page_leads_to_a_cluster_without_warnings(site: Machines, tmp_path: Path) -> None:
    OPENSSL.require()
    install(site, installed_wheel(tmp_path / "wheel"))
    start_cluster(site)
    connect_application(site)
    check_rights(site)
    on_admin(site, *blocks_of("Set up Prometheus"))
    on_admin(site, *blocks_of("Schedule a backup"))
    assert "hello" in on_admin(site, *blocks_of("Test the restore")).splitlines()
    wait_for(
        lambda: query_prometheus(site, "ironkv_raft_has_leader") == ["1", "1", "1"],
        "Prometheus has scraped all nodes",
        pause=1,
    )
    restart_all_nodes(site)

    site.run("node1", "systemctl stop ironkv@node1")
    assert "backed up" in site.run("admin", "/etc/cron.daily/ironkv-backup")
    site.run("node1", "systemctl restart ironkv@node1")
    wait_until_healthy(site)

    (doctor,) = blocks_of("Checklist")
    on_admin(site, filled(doctor, {"admin.secret": "monitor.secret", "doctor": "doctor --user monitor"}))
    findings = on_admin(site, doctor)
    print(findings)
    assert "✓ certificates" in findings
    assert "✓ proxies" in findings
