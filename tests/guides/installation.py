"""The machines of the production guide, with the application, the old Redis and the health checks."""

from __future__ import annotations

import json
import shlex
import shutil
import sys
import time
import tomllib
from collections.abc import Callable, Collection
from datetime import datetime
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
import redis

from ironkv.testing import wait_for
from tests.deploy.test_release import committed_copy
from tests.guides.machines import Machines
from tests.guides.sections import Section, blocks_of, shell
from tests.programs import ANY_REDIS, PROMETHEUS, SETPRIV

ROOT = Path(__file__).resolve().parents[2]
NODES = ("node1", "node2", "node3")
MACHINES = (*NODES, "vault", "redis")
"""All machines. In this order, the old Redis gets 10.0.0.5, as in the migration guide."""
ADMIN = "node1"
"""Machine on which the operator runs the commands."""
MONITORS = ("node1", "node2")
"""Machines that run Prometheus."""
APP = "node3"
"""Machine that runs the application."""
REDIS_PASSWORD = "the-password-of-the-old-redis"

SPEED = {"commits", "cpu", "disk speed", "event loop"}
"""Subjects of the findings that measure the test machine, whose cores and disk all machines share."""
PATIENCE_S = 90

SERVICE = """\
id {name} || useradd --system {name}
cat > /etc/systemd/system/{name}.service <<EOF
[Service]
User={name}
StateDirectory={name}
WorkingDirectory=/var/lib/{name}
EnvironmentFile=-/etc/{name}.env
ExecStart={command}
EOF
"""
"""Script that installs a program as a service, as its Debian package would."""


def _installation_commands() -> tuple[str, str]:
    """Return the guide's commands that create `/opt/ironkv`, and the commands that follow them."""
    (commands,) = blocks_of("production.md", "Install IronKV")
    create_environment, run_pip, others = commands.split("\n", 2)
    assert "venv /opt/ironkv" in create_environment
    assert "pip install" in run_pip
    return f"{create_environment}\n{run_pip}\n", others


def link_to_checkout(machines: Machines, prefix: Path) -> None:
    """Create in `prefix` what pip would install in `/opt/ironkv`, with a link to this checkout's programs."""
    as_service = f"{SETPRIV.require()} --reuid nobody --regid nogroup --clear-groups test -r"
    if machines.attempt("node1", f"{as_service} {ROOT}/ironkv/__init__.py -a -x {sys.executable}")[0]:
        pytest.skip("NOT TESTED: the services run as another user, who cannot read this checkout")
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    for target, patterns in project["tool"]["setuptools"]["data-files"].items():
        (prefix / target).mkdir(parents=True)
        for file in (file for pattern in patterns for file in ROOT.glob(pattern)):
            shutil.copy(file, prefix / target)
    (prefix / "bin").symlink_to(Path(sys.executable).parent)


def install_wheel(machines: Machines, prefix: Path) -> None:
    """Build a wheel and install it on one machine as the guides say, and move the result to `prefix`.

    The other machines get copies, because pip is slow. No machine can reach a package index, so the
    dependencies are downloaded first.
    """
    checkout = machines.shared / "checkout"
    committed_copy(checkout)
    Section("install.md", "Get a wheel", checkout).run("tools/release")
    download = "venv/bin/pip wheel --wheel-dir packages -c constraints.txt ./*.whl"
    shell(f"/usr/bin/python3 -m venv venv && {download}", checkout / "dist")
    run_pip, _ = _installation_commands()
    offline = "export PIP_NO_INDEX=1 PIP_FIND_LINKS=packages"
    machines.run(ADMIN, f"cd {checkout}/dist\n{offline}\n{run_pip}mv /opt/ironkv {prefix}")


class Application:
    """The service of `shop.py` on the machine `APP`."""

    def __init__(self, machines: Machines) -> None:
        self._machines = machines
        self.lost: Collection[int] = ()
        """Acknowledged orders that a restore has discarded."""
        folder = machines.shared / "shop"
        packages = Path(redis.__file__).parents[1]
        for package in (packages / "redis", *packages.glob("async_timeout")):  # the second for Python 3.11.2
            shutil.copytree(package, folder / package.name)
        shutil.copy(Path(__file__).with_name("shop.py"), folder)
        machines.run(APP, SERVICE.format(name="shop", command=f"/usr/bin/python3 {folder}/shop.py"))

    def connect_to(self, url: str) -> None:
        """Start or restart the application with this URL."""
        self._machines.run(APP, f"echo REDIS_URL={url} > /etc/shop.env\nsystemctl restart shop")
        self.wait_for_orders()

    def start(self) -> None:
        self._machines.run(APP, "systemctl start shop")
        self.wait_for_orders()

    def stop(self) -> None:
        self._machines.run(APP, "systemctl stop shop")

    def orders(self) -> list[int]:
        """Return the orders that the cluster must have. Fails if the application has seen an error."""
        lines = self._machines.run(APP, "cat /var/lib/shop/orders.log 2>/dev/null || true").splitlines()
        errors = [line for line in lines if line.startswith("error")]
        assert not errors, errors
        return [int(line) for line in lines if int(line) not in self.lost]

    def wait_for_orders(self) -> None:
        goal = len(self.orders()) + 20
        wait_for(lambda: len(self.orders()) >= goal, "the application takes orders", pause=0.5)


class Installation:
    """The operator's view of the machines. `prefix` has the files for their `/opt/ironkv`."""

    def __init__(self, machines: Machines, prefix: Path) -> None:
        self.machines = machines
        self._prefix = prefix
        for name in NODES:
            self.install_on(name)
        tools = ANY_REDIS.require()
        server = f"{tools.program('server')} /var/lib/redis/redis.conf"
        machines.run("redis", SERVICE.format(name="redis", command=server))
        machines.run("redis", "install -d -o redis /var/lib/redis")
        settings = (
            f"echo requirepass {REDIS_PASSWORD} | install -o redis /dev/stdin /var/lib/redis/redis.conf"
        )
        machines.run("redis", f"{settings}\nsystemctl start redis")
        self.application = Application(machines)

    def install_on(self, name: str) -> None:
        """Install IronKV as the guide says, and the packages that the guide names."""
        _, commands = _installation_commands()
        self.machines.run(name, f"cp -aT {self._prefix} /opt/ironkv\nchmod 755 /opt/ironkv\n{commands}")
        self.machines.run(name, f"ln -sf {ANY_REDIS.require().program('cli')} /usr/local/bin/redis-cli")
        if name in MONITORS:
            prometheus = f"{PROMETHEUS.require()} --config.file=/etc/prometheus/prometheus.yml"
            prometheus += " --storage.tsdb.path=/var/lib/prometheus"
            self.machines.run(name, SERVICE.format(name="prometheus", command=prometheus))
            self.machines.run(name, "install -d /etc/prometheus")
            self.machines.run(
                name, "sed -i s/10s/3s/ /opt/ironkv/share/ironkv/deploy/prometheus/prometheus.yml"
            )

    def attempt(self, commands: str, on: str = ADMIN) -> tuple[int, str]:
        """Run commands in a new shell with the tools' environment. Return the exit status and the output."""
        folder = "/srv/ironkv" if on == ADMIN else ""
        return self.machines.attempt(on, f"cd {folder}\n. /etc/ironkv/tools.env\n{commands}")

    def run(self, commands: str, on: str = ADMIN) -> str:
        """Run commands that must succeed, as `attempt` does. Return their output."""
        status, output = self.attempt(commands, on)
        assert status == 0, f"{on}$ {commands}\n{output}"
        return output

    def url_of(self, user: str, file: str) -> str:
        """Return the URL with which the application logs in through the proxy."""
        return f"redis://{user}:{self.run(f'cat {file}').strip()}@127.0.0.1:6379"

    def stored_orders(self) -> list[int]:
        return [int(word) for word in self.run("redis-cli -e LRANGE orders 0 -1").split()]

    def check_orders(self) -> None:
        """Check that the cluster has each acknowledged order once, while the application keeps writing."""
        self.application.wait_for_orders()
        acknowledged = self.application.orders()
        stored = self.stored_orders()[: len(acknowledged)]
        assert stored == acknowledged, f"missing or unexpected: {sorted({*stored} ^ {*acknowledged})}"

    def check_doctor(self) -> None:
        """Check that the doctor has no error and no warning, or soon has none."""

        def problems() -> list[object]:
            findings = json.loads(self.attempt("ironkv doctor --json")[1])
            bad = [each for each in findings if each["level"] in ("error", "warning")]
            return [each for each in bad if each["subject"] not in SPEED]

        _wait_until_empty(problems)

    def check_alerts(self, since_s: float, announced: Collection[str]) -> None:
        """Check that no alert is pending or firing now, and that only `announced` have fired since a time.

        `since_s` is a Unix time.
        """
        now_s = time.time()
        scraped = f"count(timestamp(ironkv_health) > {now_s}) == {len(NODES)}"
        wait_for(lambda: self._query(scraped), "Prometheus has scraped all nodes", PATIENCE_S, pause=1)
        scraped_s = time.time()

        def active() -> list[object]:
            (group,) = self._ask_prometheus("rules")["groups"]
            if datetime.fromisoformat(group["lastEvaluation"]).timestamp() < scraped_s:
                return ["Prometheus has not evaluated the rules again"]
            alerts = [alert["labels"] for rule in group["rules"] for alert in rule["alerts"]]
            return [labels for labels in alerts if labels.get("subject") not in SPEED]

        _wait_until_empty(active)
        seconds = int(time.time() - since_s)
        fired = [
            each["metric"]
            for each in self._query(f'count_over_time(ALERTS{{alertstate="firing"}}[{seconds}s])')
        ]
        unexpected = [each for each in fired if each["alertname"] not in announced]
        assert all(each.get("subject") in SPEED for each in unexpected), unexpected

    def _query(self, query: str) -> list[Any]:
        """Return the series of an instant query. There are none while Prometheus is starting."""
        return list(self._ask_prometheus(f"query?{urlencode({'query': query})}").get("result", []))

    def _ask_prometheus(self, path: str) -> Any:
        """Ask the Prometheus of node2, which keeps its history when the test replaces node1."""
        fetch = "import sys, urllib.request; print(urllib.request.urlopen(sys.argv[1]).read().decode())"
        command = shlex.join(["/usr/bin/python3", "-c", fetch, f"http://127.0.0.1:9090/api/v1/{path}"])
        status, output = self.machines.attempt("node2", command)
        return {} if status else json.loads(output)["data"]


def _wait_until_empty(problems: Callable[[], list[object]]) -> None:
    """Wait until there are no problems, and fail with those that remain."""
    deadline = time.monotonic() + PATIENCE_S
    while remaining := problems():
        assert time.monotonic() < deadline, remaining
        time.sleep(1)
