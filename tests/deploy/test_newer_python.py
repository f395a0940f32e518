"""An installation of the previous version on Python 3.14 is upgraded and rolled back as upgrade.md says.

The machines have a real systemd, and both versions are installed from their wheels. An application writes
through a proxy all the time.
"""

import re
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv import __version__
from ironkv.state.tables.feature_level import LEVEL
from ironkv.testing import wait_for
from tests.guides.installation import (
    ADMIN,
    APP,
    FOLDER,
    NODES,
    ROOT,
    Application,
    build_wheel,
    require_python_for_services,
)
from tests.guides.machines import OLD_PYTHON, PYTHON, Machines, machines
from tests.guides.sections import blocks_of, command_of, filled, shell
from tests.programs import ANY_REDIS
from tests.support.checkouts import committed_copy
from tests.upgrade import PREVIOUS_COMMIT, PREVIOUS_VERSION

pytestmark = [pytest.mark.system, pytest.mark.nightly, pytest.mark.timeout(1800)]

SECTION = "upgrade.md", "Change to a newer Python"
TOOLS = f". /root/{FOLDER}/tools.env"
SERVERS = (*NODES, APP)


@pytest.fixture
def network() -> Iterator[Machines]:
    require_python_for_services()
    is_old = "import ensurepip, sys; assert (3, 14, 5) <= sys.version_info < (3, 15)"
    if not OLD_PYTHON.exists() or subprocess.call([OLD_PYTHON, "-c", is_old]):
        pytest.skip(f"NOT TESTED: {OLD_PYTHON} is not Python 3.14.5 or a later 3.14 with the venv module")
    if OLD_PYTHON.is_relative_to("/home") or OLD_PYTHON.is_relative_to("/root"):
        pytest.skip(f"NOT TESTED: the units may not run {OLD_PYTHON}, which is in a home directory")
    if subprocess.call(["git", "-C", ROOT, "cat-file", "-e", PREVIOUS_COMMIT]):
        pytest.skip(f"this tree lacks the commit {PREVIOUS_COMMIT} (git fetch --unshallow)")
    with (
        tempfile.TemporaryDirectory(dir="/var/tmp") as folder,
        machines(Path(folder), [*SERVERS, ADMIN], SERVERS) as running,
    ):
        yield running
        for name in SERVERS:  # pytest shows the logs if the test has failed
            print(f"== {name}\n{running.attempt(name, "journalctl -n 40 -u 'ironkv*'")[1]}")


def start_previous_version(network: Machines) -> Application:
    checkout = network.shared / "previous"
    shell(f"git clone -q {ROOT} {checkout} && git -C {checkout} checkout -q {PREVIOUS_COMMIT}", ROOT)
    dist = build_wheel(checkout, OLD_PYTHON)
    pip = "/opt/ironkv/bin/pip install --no-index --find-links packages"
    install = f'cd {dist}\n{OLD_PYTHON} -m venv /opt/ironkv\n{pip} "$(echo ./*.whl)[archive]"'
    network.run(ADMIN, f"{install}\ncp -a /opt/ironkv {dist}/installed")
    network.run(ADMIN, "ln -s /opt/ironkv/bin/ironkv /usr/local/bin/")
    network.run(ADMIN, f"ln -s {ANY_REDIS.require().program('cli')} /usr/local/bin/redis-cli")
    network.run(ADMIN, f"ironkv init {' '.join(NODES)} --maxmemory 256mb")
    for name in SERVERS:
        network.run(name, f"cp -a {dist}/installed /opt/ironkv")
    install_bundles(network)
    network.run(ADMIN, f"ironkv members found --dir {FOLDER}")
    network.run(ADMIN, f"{TOOLS}\nuntil ironkv status; do sleep 1; done")
    application = Application(network)
    password = network.run(ADMIN, f"cat {FOLDER}/app.secret").strip()
    application.connect_to(f"redis://app:{password}@127.0.0.1:6379")
    return application


def install_bundles(network: Machines) -> None:
    for name in SERVERS:
        bundle = "proxy" if name == APP else name
        network.run(ADMIN, f"ssh {name} /opt/ironkv/bin/ironkv install - < {FOLDER}/{bundle}.tar")


def program_of(network: Machines, name: str, service: str) -> Path:
    """Return the Python that a service runs."""
    pid = f"$(systemctl show --property=MainPID --value {service})"
    return Path(network.run(name, f"readlink /proc/{pid}/exe").strip())


def check_nodes(network: Machines, application: Application, upgraded: set[str]) -> None:
    """Check each node's version and Python, and that the cluster has each order once."""
    for node in NODES:
        version, python = (__version__, PYTHON) if node in upgraded else (PREVIOUS_VERSION, OLD_PYTHON)
        assert f"ironkv_version:{version}" in network.run(ADMIN, f"{TOOLS}\nredis-cli -h {node} INFO")
        assert program_of(network, node, f"ironkv@{node}") == python
    application.wait_for_orders()
    orders = application.orders()
    stored = network.run(ADMIN, f"{TOOLS}\nredis-cli -e LRANGE orders 0 {len(orders) - 1}")
    assert [int(word) for word in stored.split()] == orders


def test_upgrade_and_rollback_change_the_python(network: Machines) -> None:
    application = start_previous_version(network)
    committed_copy(network.shared / "checkout")
    dist = build_wheel(network.shared / "checkout", PYTHON)
    for name in SERVERS:
        network.run(name, f"printf '[global]\nno-index = true\nfind-links = {dist}/packages' >/etc/pip.conf")

    def run(script: str) -> str:
        return network.run(ADMIN, f"{TOOLS}\ncd {dist}\n{script}")

    prepare, link = blocks_of(*SECTION)
    prepare = filled(prepare, {"python3.15": PYTHON})
    run(filled(prepare, {" ".join(SERVERS): "node1"}))
    for name in ("node2", "node3", APP, ADMIN):  # they get copies, because pip is slow
        run(f"ssh node1 tar -c -C /opt ironkv-py3.15 | ssh {name} tar -x -C /opt")
    run(prepare)
    check_nodes(network, application, set())

    run("ln -sf /opt/ironkv-py3.15/bin/ironkv /usr/local/bin/")
    (loop,) = blocks_of("upgrade.md", "Upgrade to a new version")
    upgrade = re.sub(r"ssh .*/pip install .*\n", link, loop)
    release_hold = command_of("upgrade.md", "Roll back an upgrade", "ssh")
    roll_back = re.sub(r"ssh .* echo .*", release_hold, filled(upgrade, {"ironkv-py3.15": "ironkv-old"}))

    run(filled(upgrade, {"$followers $leader": "node1"}))
    for leader in ("node1", "node2"):  # each version leads the other
        run(f"redis-cli -e -h {leader} ROLE | grep -q master || ironkv members transfer {leader}")
        check_nodes(network, application, {"node1"})
    assert program_of(network, "node1", "ironkv-proxy") == OLD_PYTHON
    loaded = "grep -o '/opt/ironkv-old/.*' /proc/$(systemctl show -p MainPID --value ironkv-proxy)/maps"
    for file in {*network.run("node1", loaded).split()}:  # the old proxy still finds its packages
        network.run("node1", f"test -f {file.replace('ironkv-old', 'ironkv')}")

    run(upgrade)
    check_nodes(network, application, {*NODES})
    run(roll_back)
    check_nodes(network, application, set())

    run(upgrade)
    run(f"node={APP}\n{link} ironkv init --dir /root/{FOLDER}")
    install_bundles(network)
    for name in SERVERS:
        network.run(name, "systemctl reload ironkv-proxy")
        assert program_of(network, name, "ironkv-proxy") == PYTHON
    check_nodes(network, application, {*NODES})
    run(*blocks_of("upgrade.md", "Finish the upgrade"))
    wait_for(lambda: f"raft_feature_level:{LEVEL}" in run("redis-cli INFO raft"), "the level", pause=0.5)
    for name in SERVERS:
        network.run(name, command_of(*SECTION, "find"))
        network.run(name, "/opt/ironkv/bin/python -c 'import obstore, pyrage'")
    run(*blocks_of("upgrade.md", "Rolling restart and upgrade"))
    check_nodes(network, application, {*NODES})
