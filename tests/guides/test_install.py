"""`ironkv install` on one machine: what it refuses, and what a second run does."""

import json
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.guides.installation import link_to_checkout
from tests.guides.machines import PYTHON, Machines, machines

pytestmark = [pytest.mark.system, pytest.mark.slow]

IRONKV = "/opt/ironkv/bin/ironkv"
INSTALL = f"{IRONKV} install ironkv-production/node1.tar"
STATE = "id ironkv || true; find /etc/ironkv /etc/systemd/system /var/lib -printf '%p %m %g %T@\\n' || true"


@pytest.fixture
def network() -> Iterator[Machines]:
    """Provide node1 with IronKV's package and the folder of `ironkv init`. The other machines never start."""
    with (
        tempfile.TemporaryDirectory(dir="/var/tmp") as folder,
        machines(Path(folder), ["node1", "node2"]) as running,
    ):
        link_to_checkout(running, running.shared / "installed")
        running.run("node1", f"cp -aT {running.shared}/installed /opt/ironkv && chmod 755 /opt/ironkv")
        running.run("node1", f"{IRONKV} init node1 node2 10.0.0.3 --maxmemory 64mb")
        yield running


def assert_refused(network: Machines, commands: str, reason: str) -> None:
    """Check that the commands fail and change no file. A running node would change its own files."""
    before = network.run("node1", STATE)
    status, output = network.attempt("node1", commands)
    assert status != 0
    assert reason in output
    assert network.run("node1", STATE) == before


def test_nothing_changes_before_all_checks_have_passed(network: Machines) -> None:
    before = network.run("node1", STATE)
    assert "would start ironkv@node1" in network.run("node1", f"{INSTALL} --dry-run")
    assert network.run("node1", STATE) == before

    from_pipe = f"ironkv-production/node1.tar | {IRONKV} install -"
    other = f"{IRONKV} init node1 node2 10.0.0.3 --dir other"
    listener = f"{PYTHON} -m http.server 7001 >/dev/null 2>&1 & trap 'kill $!' EXIT"
    for commands, reason in [
        (f"head -c 3000 {from_pipe}", "not a complete bundle"),
        (f"sed s/noeviction/noevictian/ {from_pipe}", "a checksum is wrong"),
        (INSTALL.replace("node1", "node2"), "not an address of this machine"),
        (f"{IRONKV} init node1 nod2 n3 --dir typo && {IRONKV} install typo/node1.tar", "nod2 cannot be"),
        (f"{other} --maxmemory 100000gb && {IRONKV} install other/node1.tar", "too little for a maxmemory"),
        (f"{listener}\nuntil ss -ltn | grep -q :7001; do sleep 0.1; done\n{INSTALL}", "needs port 7001"),
        (f"chmod 700 /opt/ironkv\ntrap 'chmod 755 /opt/ironkv' EXIT\n{INSTALL}", "cannot run IronKV"),
    ]:
        assert_refused(network, commands, reason)

    identity = """'{"node": "node1", "cluster": "shop"}' > /var/lib/ironkv/node1/identity"""
    network.run("node1", f"mkdir -p /var/lib/ironkv/node1 && echo {identity}")
    assert_refused(network, INSTALL, "run `ironkv init --name shop` to keep this data")
    network.run("node1", "sed -i s/node1/node2/ /var/lib/ironkv/node1/identity")
    assert_refused(network, INSTALL, "the directory that belongs to node1")
    network.run("node1", "install -D /dev/null /etc/ironkv/node1.toml")
    assert_refused(network, INSTALL, "written by hand")


def test_second_run_completes_the_first_and_keeps_what_is_not_its_own(network: Machines) -> None:
    own = "/etc/ironkv/node1.env"
    network.run("node1", f"mkdir /etc/ironkv && echo IRONKV_RAFT_PRIORITY=1 > {own}")
    network.run("node1", "useradd --system --no-user-group ironkv")  # as Debian's `adduser --system` does
    network.run("node1", "ln -s nowhere /etc/ironkv/bin")  # so the run fails halfway
    assert network.attempt("node1", INSTALL)[0] != 0
    network.run("node1", "test -e /etc/ironkv/node1.toml && rm /etc/ironkv/bin")
    assert "start ironkv-proxy" in network.run("node1", f"umask 077\n{INSTALL}")

    pids = network.run("node1", "cat /run/ironkv*.pid")
    unchanged = json.loads(network.run("node1", f"{INSTALL} --json 2>/dev/null"))
    assert unchanged == {"written": [], "needs_restart": [], "stopped": [], "needs_second_run": False}
    changed = network.run("node1", f"{IRONKV} init --maxmemory 65mb --proxy-port 6390 >/dev/null\n{INSTALL}")
    assert "ironkv@node1 still runs with its old settings" in changed
    assert "ironkv-proxy still runs with its old settings" in changed
    assert network.run("node1", "cat /run/ironkv*.pid") == pids
    assert network.run("node1", f"cat {own}") == "IRONKV_RAFT_PRIORITY=1\n"
    network.run("node1", f"{IRONKV} init --proxy-port 6379\n{INSTALL}")  # the proxy still has this port
    taken = "sed -i s/8379/6380/ taken/settings.toml"
    taken = f"cp -a ironkv-production taken && {taken} && {IRONKV} init --dir taken --proxy-port 6390"
    _, refusal = network.attempt("node1", f"{taken} && {IRONKV} install taken/node1.tar")
    assert "the node needs port 6380" in refusal

    # With a new port, or with a corrected host name, this node would never find the others.
    copy = "cp -aT ironkv-production copy"
    install_copy = f"{IRONKV} install copy/node1.tar"
    new_port = f"{copy} && sed -i s/7001/7101/ copy/settings.toml && {IRONKV} init --dir copy"
    assert "a rolling restart cannot change" in network.attempt("node1", f"{new_port} && {install_copy}")[1]
    network.run("node1", "grep -q 'port = 7001' /etc/ironkv/node1.toml && systemctl stop ironkv@node1")
    corrected_name = f"{copy} && {IRONKV} init 10.0.0.4 --remove 10.0.0.3 --dir copy"
    assert_refused(network, f"{corrected_name} && {install_copy}", "still waits for 10.0.0.3")

    network.run("node1", f"{IRONKV} init node1 node2 10.0.0.3 --dir other")
    assert_refused(network, f"{IRONKV} install other/node1.tar", "If it is lost, rebuild it")
    assert_refused(network, f"{INSTALL.replace('node1', 'node2')} --behind-nat", "this machine is node1")
    printed = network.run("node1", INSTALL)
    assert "ironkv@node1 still runs" not in printed
    assert "ironkv@node1 is not running. To start it, run `systemctl enable --now ironkv@node1`" in printed
    assert network.run("node1", "systemctl show --property=MainPID --value ironkv@node1") == "0\n"


def test_proxy_runs_without_access_to_a_node(network: Machines) -> None:
    install_proxy = f"{IRONKV} install ironkv-production/proxy.tar"
    assert "and the proxy is running" in network.run("node1", install_proxy)
    assert network.attempt("node1", "id ironkv")[0] != 0
    assert network.run("node1", "find /etc/ironkv ! -perm -o=r") == ""
    assert json.loads(network.run("node1", f"{install_proxy} --json 2>/dev/null"))["written"] == []
    private = "install -m 600 /etc/ironkv/ca.pem /etc/private.pem"
    proxy = (
        f"runuser -u ironkv-proxy -- {IRONKV} proxy --port 6390 --tls --cacert /etc/private.pem node1:7000"
    )
    assert re.search(
        "Permission denied.*/etc/private.pem", network.attempt("node1", f"{private}\n{proxy}")[1]
    )

    # The machine gets a node later.
    assert_refused(network, INSTALL.replace("node1", "node2"), "not an address of this machine")
    assert "`systemctl enable --now ironkv@node1`" in network.run("node1", INSTALL)
    assert_refused(network, install_proxy, "node1.tar, includes the proxy")
    user = network.run("node1", "stat -c %U /proc/$(cat /run/ironkv-proxy.pid)").strip()
    assert "Permission denied" in network.attempt("node1", f"runuser -u {user} cat /etc/ironkv/node1.toml")[1]


def test_host_name_may_have_only_an_ipv6_address(network: Machines) -> None:
    network.run("node1", "ip address add fd00::1/64 dev eth0 nodad\necho fd00::1 six >> /etc/hosts")
    network.run(
        "node1", f"{IRONKV} init six --name shop --maxmemory 64mb --dir six\n{IRONKV} install six/six.tar"
    )
    network.run("node1", f"{IRONKV} members found")
    network.run("node1", f"timeout 60 sh -c 'until {IRONKV} status; do sleep 1; done'")
    login = "import redis; print(redis.Redis(username='app', password=input()).incr('orders'))"
    assert network.run("node1", f'/opt/ironkv/bin/python -c "{login}" < six/app.secret') == "1\n"
    scrape = "import ssl, sys, urllib.request as r; r.urlopen(sys.argv[1], context=ssl.SSLContext())"
    for host in ("six", "10.0.0.1"):
        network.run("node1", f"{PYTHON} -c '{scrape}' https://{host}:8379/metrics")
    wrong_token = scrape.replace("sys.argv[1]", 'r.Request(sys.argv[1], None, {"Authorization": "wrong"})')
    network.attempt("node1", f"{PYTHON} -c '{wrong_token}' https://10.0.0.1:8379/status")
    audited = "grep -q console:10.0.0.1 /var/lib/ironkv/six/audit.log"
    network.run("node1", f"timeout 60 sh -c 'until {audited}; do sleep 1; done'")


def test_bundle_from_an_outdated_copy_of_the_folder_is_refused(network: Machines) -> None:
    install_copy = f"{IRONKV} install copy/node1.tar"
    network.run("node1", f"cp -a ironkv-production copy\n{IRONKV} init\n{INSTALL}")
    network.run("node1", "systemctl stop ironkv@node1")
    network.run("node1", install_copy)  # a renewal of the certificates has not outdated the copy

    network.run("node1", f"echo a-new-password-of-admin > ironkv-production/admin.secret\n{IRONKV} init")
    network.run("node1", INSTALL)
    assert_refused(network, install_copy, "this bundle is outdated")
    change_copy = f"{IRONKV} init --dir copy --maxmemory"
    network.run("node1", f"{change_copy} 65mb\n{change_copy} 66mb")  # more changes than the original has
    assert_refused(network, install_copy, "this bundle is outdated")

    network.run("node1", f"{install_copy} --force")
    network.run("node1", f"{change_copy} 65mb\n{install_copy}")  # taking a change back is a change too
