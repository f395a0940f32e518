"""The examples of the manual's pages, and a terminal that runs them."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from ironkv.admin.local.proxy import PROXY_PORT
from ironkv.cli.local.ports import FIRST_NODE_PORT, PROXY_ABOVE
from ironkv.testing import wait_for
from tests.programs import ANY_REDIS, REDISVL
from tools.docs import recording

ROOT = Path(__file__).resolve().parents[2]
BLOCK = re.compile(
    r"(?:<!-- not run here: (\S+) .*?-->\n)?^```(bash|console)\n(.*?)^```", re.MULTILINE | re.DOTALL
)
PYTHON_FILE = re.compile(r"^```python\n# (\w+\.py)\n(.*?)^```", re.MULTILINE | re.DOTALL)


def examples(text: str) -> Iterator[tuple[str, str]]:
    """Yield each command of a page, with the output that the page shows for it."""
    for covered_by, language, block in BLOCK.findall(text):
        if covered_by:
            assert (ROOT / covered_by).is_file()
        elif language == "bash":
            yield from ((line, "") for line in block.splitlines())
        else:
            yield from (each.partition("\n")[::2] for each in re.split(r"(?m)^\$ ", block)[1:])


SEARCH = "ironkv/modules/search/README.md"


AGENT = f"{SEARCH}#Give an agent a memory"


PAGES = ["README.md", "docs/quick-start.md", "docs/testing.md", AGENT]
"""In the order in which a new user reads them."""


def text_of(page: str) -> str:
    """Return a page. The tutorial at the end of the page on search counts as a page of its own."""
    path, _, heading = page.partition("#")
    before, _, tutorial = (ROOT / path).read_text().partition(f"## {AGENT.partition('#')[2]}\n")
    return tutorial if heading else before


def with_ports_from(port: int, text: str) -> str:
    """Return a page with the nodes of its cluster moved to begin at `port`, and the proxy moved with them."""
    text = re.sub(r"\b700\d\b", lambda shown: str(port + int(shown[0]) - FIRST_NODE_PORT), text)
    text = re.sub(rf"\b{PROXY_PORT}\b", str(port + PROXY_ABOVE), text)
    return text.replace("cluster start --dir demo", f"cluster start --dir demo --port {port}")


def without_times(text: str) -> str:
    return re.sub(r"\d+\.\d+ s\b", "… s", text)


class Terminal:
    """Shell of a reader, with IronKV and redis-cli installed. Variables last from one command to the next."""

    def __init__(self, home: Path) -> None:
        self.folder = home / "empty"
        self.folder.mkdir()
        self._variables = home / "variables"
        self._variables.touch()
        self._environment = {
            **{
                name: value
                for name, value in os.environ.items()
                if not name.startswith(("IRONKV_", "REDISCLI_", "PYTEST_"))
            },
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "IRONKV_RAFT_ELECTION_TIMEOUT_MS": "3000",  # a busy machine must not cause an election
        }
        self._redis_cli = shlex.quote(str(ANY_REDIS.require().program("cli")))
        self._servers: list[subprocess.Popen[bytes]] = []

    def enter_new_environment(self) -> None:
        """Install IronKV from this checkout into a new virtual environment, and use that from now on."""
        # pip builds in the source folder, and what it leaves in `build/` there would enter later wheels.
        source = self.folder.parent / "source"
        shutil.copytree(ROOT / "ironkv", source / "ironkv")
        for name in ("pyproject.toml", "setup.py", "README.md", "LICENSE"):
            shutil.copy(ROOT / name, source)
        environment = self.folder.parent / "venv"
        subprocess.run([sys.executable, "-m", "venv", environment], check=True)
        subprocess.run([environment / "bin" / "pip", "install", "--quiet", source], check=True)
        self._environment["PATH"] = f"{environment / 'bin'}:{os.environ['PATH']}"
        # Nothing runs beside a nightly test, and a client's own timeout could end before a slow election.
        del self._environment["IRONKV_RAFT_ELECTION_TIMEOUT_MS"]

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        variables = shlex.quote(str(self._variables))
        script = f"""
            redis-cli() {{ {self._redis_cli} --no-raw "$@"; }}
            . {variables}; set -a; trap 'export -p >{variables}' EXIT
            {command}
        """
        return subprocess.run(
            ["bash", "-o", "pipefail", "-c", script], cwd=self.folder, env=self._environment,
            stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300, check=False,
        )  # fmt: skip

    def serve(self, command: str, port: int) -> None:
        """Start a server that a reader leaves running in another terminal."""
        self._servers.append(subprocess.Popen(shlex.split(command), cwd=self.folder, env=self._environment))

        def is_ready() -> bool:
            assert self._servers[-1].poll() is None, command
            return "(integer)" in self.run(f"redis-cli -p {port} DBSIZE").stdout

        wait_for(is_ready, "the server is ready")

    def follow_page(self, page: str, port: int) -> None:
        """Run the examples of a page, with a cluster whose ports begin at `port`."""
        if page == "README.md":
            readme = recording.prepare_checkout(self.folder, port)
            self.follow(f"```bash\n{recording.START}\n```\n{readme}")
        else:
            # Before this section, the reader ends the single server.
            for part in with_ports_from(port, text_of(page)).split("\n## Run a cluster\n"):
                self.follow(part)

    def follow(self, text: str) -> None:
        """Run the examples of a page, and check their output. Then end its servers, as Ctrl-C would."""
        for name, code in PYTHON_FILE.findall(text):
            (self.folder / name).write_text(code)
        for command, shown in examples(text):
            if command.startswith("ironkv serve"):
                self.serve(command, int(command.partition("--port ")[2].split()[0]))
                continue
            if command.startswith("python3.14 "):  # the PATH need not have it
                command = command.replace("python3.14", shlex.quote(REDISVL.require()), 1)
            done = self.run(command)
            fails = re.search("^[!✗] ", shown, re.MULTILINE) is not None
            assert done.returncode == int(fails), f"$ {command}\n{done.stdout}{done.stderr}"
            if shown and command.startswith(("redis-cli", "python ", "agent-env/bin/python ", "ironkv-dump")):
                assert without_times(done.stdout) == without_times(shown), command
            else:
                assert "(error)" not in done.stdout, command
        self._end_servers()

    def _end_servers(self) -> None:
        while self._servers:
            server = self._servers.pop()
            server.kill()
            server.wait()

    def close(self) -> None:
        self._end_servers()
        for directory in {pid_file.parent for pid_file in self.folder.rglob("ironkv_*.pid")}:
            self.run(f"ironkv cluster stop --dir {directory}")
