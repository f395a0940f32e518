"""Command-line tools: tools/venv with a fake Python, the comprehensive check and the benchmarks."""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import bench.__main__
from bench import cost, failover, join_under_load, restart, servers, throughput
from bench.machine import describe
from bench.report import Report
from bench.throughput import Run, Workload
from ironkv.storage.disk_space import filesystem
from ironkv.testing import surroundings
from tests.fork_server import PROGRAM

ROOT = Path(__file__).resolve().parents[2]

# A fake Python: it runs `-c` like the real one, and records what it should create and install.
PRETENDER = """#!/bin/sh
echo "$*" >>"{notes}"
case "$*" in
    *"import venv, ensurepip"*) exit {has_venv} ;;
    *"version_info < (3, 15)"*) exit {is_old} ;;
    "-m venv "*)
        mkdir -p "$3/bin"
        cp "$0" "$3/bin/python"
        ;;
    "-m pip install "*)
        {install}
        printf '#!/bin/sh\\n' >"$(dirname "$0")/ironkv-server"
        chmod +x "$(dirname "$0")/ironkv-server"
        ;;
    "-m pip "*) ;;
    *) exec "{real}" "$@" ;;
esac
"""


class Checkout:
    """A directory with the files that tools/venv needs, and a PATH with the fake python3."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.notes = directory / "notes"
        self.bin = directory / "path"
        self.bin.mkdir()
        for name in ("pyproject.toml", "constraints.txt", ".python-version"):
            shutil.copy(ROOT / name, directory / name)
        (directory / "tools").mkdir()
        shutil.copy(ROOT / "tools" / "venv", directory / "tools" / "venv")
        self.python()

    def python(self, *, has_venv: bool = True, is_old: bool = False, install: str = ":") -> None:
        text = PRETENDER.format(
            notes=self.notes,
            has_venv=0 if has_venv else 1,
            is_old=1 if is_old else 0,
            install=install,
            real=sys.executable,
        )
        for name in ("python3", *(f"python3.{minor}" for minor in range(11, 20))):
            (self.bin / name).write_text(text)
            (self.bin / name).chmod(0o755)

    @property
    def environment(self) -> dict[str, str]:
        path = f"{self.bin}{os.pathsep}{os.environ['PATH']}"
        return {"PATH": path, "HOME": str(self.directory), "PYTHON": "python3"}

    def venv(self, *words: str, **environment: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [self.directory / "tools" / "venv", *words],
            env=self.environment | environment,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )

    def installed(self) -> int:
        notes = self.notes.read_text() if self.notes.exists() else ""
        return sum("-m pip install" in line for line in notes.splitlines())


@pytest.fixture
def checkout(tmp_path: Path) -> Checkout:
    return Checkout(tmp_path)


@pytest.mark.system
def test_second_run_installs_and_prints_nothing(checkout: Checkout) -> None:
    first = checkout.venv()
    assert first.returncode == 0, first
    assert "✓ .venv is ready" in first.stderr
    second = checkout.venv()
    assert (second.returncode, second.stdout, second.stderr) == (0, "", "")
    assert checkout.installed() == 1


@pytest.mark.system
def test_development_tools_are_installed_only_once(checkout: Checkout) -> None:
    for words in ((), ("dev",), ("dev",), ()):
        assert checkout.venv(*words).returncode == 0
    assert checkout.installed() == 2


@pytest.mark.system
def test_changed_requirements_are_installed(checkout: Checkout) -> None:
    assert checkout.venv().returncode == 0
    with (checkout.directory / "constraints.txt").open("a") as constraints:
        constraints.write("# changed\n")
    assert checkout.venv().returncode == 0
    assert checkout.installed() == 2


@pytest.mark.system
def test_interrupted_installation_starts_over(checkout: Checkout) -> None:
    checkout.python(install='kill -9 "$PPID"; exit 1')
    assert checkout.venv().returncode != 0
    checkout.python()
    again = checkout.venv()
    assert again.returncode == 0, again
    assert "was interrupted: starting over" in again.stderr
    assert checkout.venv().stderr == ""


@pytest.mark.system
def test_concurrent_runs_install_once(checkout: Checkout) -> None:
    checkout.python(install="sleep 0.5")
    command = [checkout.directory / "tools" / "venv"]
    running = [
        subprocess.Popen(command, env=checkout.environment, stderr=subprocess.DEVNULL) for _ in range(3)
    ]
    assert [process.wait(60) for process in running] == [0, 0, 0]
    assert checkout.installed() == 1


@pytest.mark.system
def test_missing_venv_module_is_reported_with_its_package(checkout: Checkout) -> None:
    checkout.python(has_venv=False)
    refused = checkout.venv()
    assert refused.returncode == 1
    assert "apt install python3-venv" in refused.stderr
    assert not (checkout.directory / ".venv").exists()


@pytest.mark.system
def test_an_environment_with_an_old_python_is_replaced(checkout: Checkout) -> None:
    checkout.python(is_old=True)
    (checkout.directory / ".venv/bin").mkdir(parents=True)
    shutil.copy(checkout.bin / "python3", checkout.directory / ".venv/bin/python")
    checkout.python()
    done = checkout.venv()
    assert done.returncode == 0, done
    assert "the Python of .venv is too old: starting over" in done.stderr


@pytest.mark.system
def test_start_cluster_does_not_run_the_old_python_of_an_environment(checkout: Checkout) -> None:
    """After `git pull`, `./start_cluster.sh stop` finds a .venv whose Python cannot parse the package."""
    old = checkout.directory / ".venv/bin/python"
    old.parent.mkdir(parents=True)
    old.write_text("#!/bin/sh\nexit 1\n")
    old.chmod(0o755)
    script = shutil.copy(ROOT / "start_cluster.sh", checkout.directory)
    done = subprocess.run(
        [script, "help"], cwd=ROOT, env=checkout.environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done
    assert "stop" in done.stdout


@pytest.mark.system
def test_the_projects_version_of_python_is_preferred(checkout: Checkout) -> None:
    (checkout.directory / ".python-version").write_text("3.17\n")
    assert checkout.venv("python", PYTHON="").stdout == "python3.17\n"
    assert checkout.venv("python").stdout == "python3\n", "unless another is asked for"


@pytest.mark.system
def test_an_old_python_is_refused(checkout: Checkout) -> None:
    checkout.python(is_old=True)
    refused = checkout.venv()
    assert refused.returncode == 1
    assert "IronKV needs Python 3.15 or newer, and python3 is" in refused.stderr


@pytest.mark.system
def test_missing_network_is_reported(checkout: Checkout) -> None:
    checkout.python(install="echo 'NewConnectionError: Network is unreachable'; exit 1")
    refused = checkout.venv()
    assert refused.returncode == 1
    assert "is there a network?" in refused.stderr
    checkout.python()
    assert checkout.venv().returncode == 0, "the next run starts over"


@pytest.mark.nightly  # test_start_cluster.py runs the checks that kill no node
def test_the_comprehensive_check_passes() -> None:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, "test_ironkv_cluster", "--own", "--patient"],
        cwd=ROOT,
        env=surroundings(),
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert ", 0 failed, 0 skipped" in done.stdout


@pytest.mark.nightly
def test_the_bench_measures_cost_failover_and_connections(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    for module in (servers, throughput):
        monkeypatch.setattr(module, "KEYS", 1_000)
    monkeypatch.setattr(cost, "GOALS", dict([*cost.GOALS.items()][1:3]))
    once = failover.Tries(1, 1, 1)
    monkeypatch.setattr(failover, "Tries", lambda *_: once)
    monkeypatch.setattr(signal, "signal", lambda *_: None)  # this process keeps its own handlers
    places = ("--out", str(tmp_path / "out"), "--data-dir", str(tmp_path / "data"))
    status = bench.__main__.main(["cost", "failover", "join", "connections", "--quick", *places])
    shown = capsys.readouterr().out
    assert status == 0, shown
    assert "leader killed: to the next acknowledged write" in shown
    assert "SET c50 P1, CPU time to the floor" in shown
    assert sorted(path.name for path in (tmp_path / "out").iterdir()) == ["bench.json", "bench.md"]
    assert not list((tmp_path / "data").iterdir()), "it cleans up"


def test_report_marks_reached_and_missed_goals(tmp_path: Path) -> None:
    rounds = {name: [(Run(rate, 1.0, 2.0), cpu_us)] * 3 for name, (rate, cpu_us) in COSTS.items()}
    report = Report(
        describe(tmp_path),
        rounds=3,
        quick=False,
        cost={Workload(1, 50, "SET"): cost.Cost(rounds)},
        failover=failover.Pauses([0.3, 0.4, 2.0], [0.01, 0.15, 0.3], [0.01, 0.02, 0.05]),
        growth=[join_under_load.Growth(True, 100.0, 50.0, 90.0, 3.0)],
        replay=restart.Replay(1_000_000, 1 << 27, 0.3, 11.0, 12.0),
    )
    assert [goal.is_reached(figure) for goal, figure in report.goals()] == [
        False,  # 1.5 times the CPU time of the floor
        False,  # 0.2 times the throughput of Redis
        False,  # the median of the failovers is 0.4 s
        False,
        False,
        True,
        False,  # write throughput drops by half while a node joins
        False,
    ]
    assert report.failures() == []
    report.write_json(tmp_path / "bench.json")


COSTS = {"ironkv": (20_000.0, 90.0), "floor": (40_000.0, 60.0), "redis-always": (100_000.0, 20.0)}
"""Requests per second, and µs of CPU time for a request."""


def test_file_system_of_a_directory_is_detected(tmp_path: Path) -> None:
    assert filesystem(tmp_path) != "unknown" or not Path("/proc/self/mounts").exists()
