"""The machines of the production guide, with the application, the old Redis and the health checks."""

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
from tests.guides.machines import PYTHON, Machines
from tests.guides.sections import Section, command_of, filled, shell
from tests.programs import ANY_REDIS, CHROMIUM, GARAGE, PROMETHEUS, SETPRIV
from tests.support.checkouts import committed_copy

ROOT = Path(__file__).resolve().parents[2]
NODES = ("node1", "node2", "node3")
SPARE = "node4"
ADMIN = "desk"
"""The operator's computer, which also has the bucket and fetches the daily backup."""
APP = "app1"
"""Machine that runs the application, and has only a proxy."""
MACHINES = (*NODES, SPARE, ADMIN, APP)
FOLDER = "ironkv-production"
MONITORS = ("node1", "node2")
"""Machines that run Prometheus."""
REDIS_ADDRESS = "10.0.0.1:6379"
"""The old Redis, which runs on node1."""
REDIS_PASSWORD = "the-password-of-the-old-redis"

SPEED = {"commits", "cpu", "cpu wait", "disk speed", "event loop"}
"""Subjects of the findings that measure the test machine, whose cores and disk all machines share."""
MANY_HANDOVERS = "the leader has changed"
"""Beginning of the warning that counts planned changes too, of which the test makes a week's in minutes.

The other warning of the subject `elections`, that the cluster keeps losing its leader, fails the test.
"""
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
    for name in ("bin", "lib", "pyvenv.cfg"):
        (prefix / name).symlink_to(Path(sys.prefix, name))


def build_wheel(checkout: Path, python: Path) -> Path:
    """Build the wheel of a checkout as the guide says, and return the folder that has it.

    No machine can reach a package index, so `packages` in that folder gets the dependencies for `python`.
    """
    Section("install.md", "Get a wheel", checkout).run("tools/release")
    download = 'venv/bin/pip wheel --wheel-dir packages -c constraints.txt "$(echo ./*.whl)[archive]"'
    shell(f"{python} -m venv venv && {download}", checkout / "dist")
    return checkout / "dist"


def require_python_for_services() -> None:
    if PYTHON.is_relative_to("/home") or PYTHON.is_relative_to("/root"):
        pytest.skip(f"NOT TESTED: the units may not run {PYTHON}, which is in a home directory")


def install_wheel(machines: Machines, prefix: Path) -> None:
    """Build a wheel and install it on one machine as the guides say, and move the result to `prefix`.

    The other machines get copies, because pip is slow.
    """
    require_python_for_services()
    checkout = machines.shared / "checkout"
    committed_copy(checkout)
    dist = build_wheel(checkout, PYTHON)
    *_, run_pip = shlex.split(command_of("production.md", "Install IronKV", "ssh"))
    run_pip = filled(run_pip, {"python3.15": PYTHON})
    offline = "export PIP_NO_INDEX=1 PIP_FIND_LINKS=packages"
    machines.run(ADMIN, f"cd {dist}\n{offline}\n{run_pip}\nmv /opt/ironkv {prefix}")


class Application:
    """The service of `shop.py` on the machine `APP`."""

    def __init__(self, machines: Machines) -> None:
        self._machines = machines
        self.lost: Collection[int] = ()
        """Acknowledged orders that a restore has discarded."""
        self.may_fail = 0
        """Order that was in flight when all nodes were lost for good, so that its outcome is unknown."""
        folder = machines.shared / "shop"
        shutil.copytree(Path(redis.__file__).parent, folder / "redis")
        shutil.copy(Path(__file__).with_name("shop.py"), folder)
        machines.run(APP, SERVICE.format(name="shop", command=f"{PYTHON} {folder}/shop.py"))

    def connect_to(self, url: str) -> None:
        """Start or restart the application with this URL."""
        self._machines.run(APP, f"echo REDIS_URL={url} > /etc/shop.env\nsystemctl restart shop")
        self.wait_for_orders()

    def start(self) -> None:
        self._machines.run(APP, "systemctl start shop")
        self.wait_for_orders()

    def stop(self) -> None:
        self._machines.run(APP, "systemctl stop shop")

    def outcomes(self) -> list[str]:
        """Return the line that the application has logged for each order, beginning with order 1."""
        return self._machines.run(APP, "cat /var/lib/shop/orders.log 2>/dev/null || true").splitlines()

    def orders(self) -> list[int]:
        """Return the orders that the cluster must have. Fails if the application has seen an error."""
        lines = self.outcomes()
        errors = {number: line for number, line in enumerate(lines, 1) if line.startswith("error")}
        assert errors.keys() <= {self.may_fail}, errors
        return [int(line) for line in lines if line.isdigit() and int(line) not in self.lost]

    def wait_for_orders(self) -> None:
        goal = len(self.orders()) + 20
        wait_for(lambda: len(self.orders()) >= goal, "the application takes orders", pause=0.5)


class Installation:
    """The operator's view of the machines. `prefix` has the files for their `/opt/ironkv`."""

    def __init__(self, machines: Machines, prefix: Path) -> None:
        self.machines = machines
        self._prefix = prefix
        self.proxy_port = 6379
        self._redis = ANY_REDIS.require().directory
        """Folder with the programs of Redis."""
        if not self._redis.is_relative_to("/usr"):  # a booted machine would not see them
            self._redis = Path(
                shutil.copytree(self._redis.parent, machines.shared / "redis", symlinks=True), "bin"
            )
        for name in (*NODES, ADMIN, APP):
            self.install_on(name)
        machines.run(ADMIN, "ln -s /opt/ironkv/bin/ironkv /usr/local/bin/")  # in place of pipx
        GARAGE.require()
        CHROMIUM.require()
        bucket = self._desk_program(f"bucket 10.0.0.{MACHINES.index(ADMIN) + 1} bucket.env")
        machines.run(
            ADMIN, f"{bucket} >bucket.log 2>&1 &\nuntil test -s bucket.env; do kill -0 $!; sleep 1; done"
        )
        self.application = Application(machines)

    def start_redis(self) -> None:
        server = f"{self._redis}/redis-server /var/lib/redis/redis.conf"
        self.machines.run("node1", SERVICE.format(name="redis", command=server))
        self.machines.run("node1", "install -d -o redis /var/lib/redis")
        settings = (
            f"echo requirepass {REDIS_PASSWORD} | install -o redis /dev/stdin /var/lib/redis/redis.conf"
        )
        self.machines.run("node1", f"{settings}\nsystemctl start redis")
        wait_for(lambda: ":6379" in self.machines.run("node1", "ss -ltn"), "Redis listens", pause=0.2)

    def install_on(self, name: str) -> None:
        """Install the package of IronKV, and the other packages that the guide names."""
        self.machines.run(name, f"cp -aT {self._prefix} /opt/ironkv\nchmod 755 /opt/ironkv")
        self.machines.run(name, f"ln -sf {self._redis}/redis-cli /usr/local/bin/redis-cli")
        if name in MONITORS:
            prometheus = f"{PROMETHEUS.require()} --config.file=/etc/prometheus/prometheus.yml"
            prometheus += " --storage.tsdb.path=/var/lib/prometheus"
            self.machines.run(name, SERVICE.format(name="prometheus", command=prometheus))
            self.machines.run(name, "install -d /etc/prometheus")

    def attempt(self, commands: str, on: str = ADMIN) -> tuple[int, str]:
        """Run commands in a new shell with the tools' environment. Return the exit status and the output."""
        folder = FOLDER if on == ADMIN else "/etc/ironkv"
        return self.machines.attempt(on, f". {folder}/tools.env\n{commands}")

    def run(self, commands: str, on: str = ADMIN) -> str:
        """Run commands that must succeed, as `attempt` does. Return their output."""
        status, output = self.attempt(commands, on)
        assert status == 0, f"{on}$ {commands}\n{output}"
        return output

    def url_of(self, file: str) -> str:
        """Return the URL with which the application logs in, with the password in a file of the folder."""
        return f"redis://app:{self.run(f'cat {FOLDER}/{file}').strip()}@127.0.0.1:{self.proxy_port}"

    def _desk_program(self, arguments: str) -> str:
        return f"PYTHONPATH={ROOT} {sys.executable} -m tests.guides.desk {arguments}"

    def check_console(self) -> None:
        """Check that the console in Chromium shows three healthy nodes."""
        self.run(self._desk_program(f"console https://node1:8379/ {FOLDER}/http.secret"))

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
            bad = [each for each in bad if not each["text"].startswith(MANY_HANDOVERS)]
            return [each for each in bad if each["subject"] not in SPEED]

        _wait_until_empty(problems)

    def check_alerts(self, since_s: float, announced: Collection[str]) -> None:
        """Check that no alert is pending or firing now, and that only `announced` have fired since a time.

        `since_s` is a Unix time.
        """
        ignored = {*SPEED, "elections"}  # an alert has no text, so `check_doctor` judges the elections
        now_s = time.time()
        scraped = f"count(timestamp(ironkv_health) > {now_s}) == {len(NODES)}"
        wait_for(lambda: self._query(scraped), "Prometheus has scraped all nodes", PATIENCE_S, pause=1)
        scraped_s = time.time()

        def active() -> list[object]:
            (group,) = self._ask_prometheus("rules")["groups"]
            if datetime.fromisoformat(group["lastEvaluation"]).timestamp() < scraped_s:
                return ["Prometheus has not evaluated the rules again"]
            alerts = [alert["labels"] for rule in group["rules"] for alert in rule["alerts"]]
            return [labels for labels in alerts if labels.get("subject") not in ignored]

        _wait_until_empty(active)
        seconds = int(time.time() - since_s)
        fired = [
            each["metric"]
            for each in self._query(f'count_over_time(ALERTS{{alertstate="firing"}}[{seconds}s])')
        ]
        unexpected = [each for each in fired if each["alertname"] not in announced]
        assert all(each.get("subject") in ignored for each in unexpected), unexpected

    def _query(self, query: str) -> list[Any]:
        """Return the series of an instant query. There are none while Prometheus is starting."""
        return list(self._ask_prometheus(f"query?{urlencode({'query': query})}").get("result", []))

    def _ask_prometheus(self, path: str) -> Any:
        """Ask the Prometheus of node2, which keeps its history when the test replaces node1."""
        fetch = "import sys, urllib.request; print(urllib.request.urlopen(sys.argv[1]).read().decode())"
        command = shlex.join([str(PYTHON), "-c", fetch, f"http://127.0.0.1:9090/api/v1/{path}"])
        status, output = self.machines.attempt("node2", command)
        return {} if status else json.loads(output)["data"]


def _wait_until_empty(problems: Callable[[], list[object]]) -> None:
    """Wait until there are no problems, and fail with those that remain."""
    deadline = time.monotonic() + PATIENCE_S
    while remaining := problems():
        assert time.monotonic() < deadline, remaining
        time.sleep(1)
