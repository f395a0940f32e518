"""One cluster lives through the guides: it is set up by production.md, and then has a bad week.

The commands are those of the pages. An application writes through the proxy all the time, except where a
guide says to stop the clients. After each step, the application has seen no error, the cluster has each of
its orders once, the doctor has no warning, and Prometheus has no alert.

The test runs in two forms. The ordinary form links to this checkout instead of running pip, and its
`systemctl` is a stand-in. The nightly form builds and installs a wheel, and boots the machines of the nodes
and of the application with a real systemd. In both, `ssh` and `scp` are stand-ins, `maxmemory` suits a small
machine, Prometheus scrapes more often, and the test answers questions with `--yes`.

`GUIDE_STEPS=undo_a_flush,restart_all_nodes` runs only these steps of the week.
"""

import os
import re
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ironkv.config import sources
from tests.guides.installation import (
    ADMIN,
    APP,
    FOLDER,
    MACHINES,
    NODES,
    REDIS_ADDRESS,
    REDIS_PASSWORD,
    ROOT,
    SPARE,
    Installation,
    install_wheel,
    link_to_checkout,
)
from tests.guides.machines import machines
from tests.guides.sections import blocks_of, command_of, filled
from tests.programs import IPTABLES, OPENSSL

MIGRATION = "migration.md", "From a running Redis to IronKV"
UNDO = "undo.md", "Undo from a node's directory"
BACKUP_JOB = "/etc/cron.daily/ironkv-backup"
REDIS_CLI = "/usr/local/bin/redis-cli"
"""The real program, which the tools' environment hides."""
OLD_SETTINGS = "still runs with its old settings"
CUSTOMERS = 2_000
"""Number of keys that the old Redis has in addition to the orders."""
CONTAINER = """\
ip link add {bridge} up type bridge
ip address add {network}.1/16 dev {bridge}
ip netns add {bridge}
ip link add to-{bridge} up master {bridge} type veth peer name eth0 netns {bridge}
ip -n {bridge} address add {network}.2/16 dev eth0
ip -n {bridge} link set eth0 up
ip -n {bridge} route add default via {network}.1
"""
"""Script that creates a bridge, and on it a network namespace of the same name."""
BUSY_WORKER = r"""
exec 3<>/dev/tcp/127.0.0.1/{port}
for request in 'AUTH app {password}' 'CLIENT SETINFO lib-name redis-py' 'RPUSH jobs mail'; do
    printf '%s\r\n' "$request" >&3
    read -r <&3
    [[ $REPLY != -* ]]
done
printf 'BRPOP jobs 0\r\n' >&3
until read -t 0 <&3; do :; done
"""
"""Script of a worker that exits as soon as something of its job has arrived, without reading it."""


# -- the production guide


def install_new_bundles(site: Installation) -> str:
    return site.run(*blocks_of("production.md", "Change a setting or renew the certificates"))


def set_up_prometheus(site: Installation, monitors: str = "node1 node2") -> None:
    (commands,) = blocks_of("production.md", "Set up Prometheus")
    site.run(f"sed -i s/10s/3s/ {FOLDER}/prometheus/prometheus.yml")
    site.run(filled(commands, {"node1 node2": monitors}))


def set_up(site: Installation, *, has_redis: bool) -> None:
    section = "production.md", "Start the cluster"
    init, install, found, doctor = filled(*blocks_of(*section), {"6gb": "256mb"}).splitlines()
    printed = site.machines.run(ADMIN, f". ./bucket.env\n{init}")
    assert install in printed
    assert doctor in printed
    if has_redis:
        site.start_redis()
        status, refusal = site.machines.attempt(ADMIN, install)
        assert status != 0
        assert "port 6379, which is taken" in refusal
        site.machines.run("node1", "test ! -e /etc/ironkv")
        printed += site.machines.run(ADMIN, command_of(*MIGRATION, "ironkv init --proxy-port"))
        site.proxy_port = 6390
    printed += site.machines.run(ADMIN, install)
    assert printed.count(found) == 1
    site.machines.run(ADMIN, found)
    printed += site.machines.run(ADMIN, *blocks_of("production.md", "Add a machine for the application"))
    site.check_doctor()
    findings = site.machines.attempt(ADMIN, doctor)[1]
    for subject in ("certificates", "proxies", "archive", "passwords"):
        assert f"✓ {subject}" in findings, findings
    assert "✓ nodes" in site.machines.attempt("node2", "ironkv doctor")[1]  # from the installed files
    for machine in (ADMIN, "node2"):  # tools.env has the bucket's credentials
        site.run(*blocks_of("production.md", "Test the restore"), on=machine)
    login = f"REDISCLI_AUTH=$(cat {FOLDER}/app.secret) {REDIS_CLI} --user app"
    for machine in ("node3", APP):
        for port in (site.proxy_port, site.proxy_port + 1):
            assert site.run(f"ssh {machine} {login} -p {port} EXISTS orders").strip() == "0"
    site.check_console()
    check_secrets_are_hidden(site, printed)
    set_up_prometheus(site)
    site.run(*blocks_of("production.md", "Schedule a backup"))


def check_secrets_are_hidden(site: Installation, printed: str) -> None:
    """Check the output of the commands, the arguments of all processes, and the files that all can read."""
    secrets = site.run(f". ./bucket.env\ncat {FOLDER}/*.secret\necho $AWS_SECRET_ACCESS_KEY").split()
    readable = "find /etc/ironkv /etc/systemd/system /run/ironkv* -type f -perm -o=r -exec cat {} +"
    visible = printed + site.run("ps -eww -o args") + site.attempt(readable, on="node1")[1]
    assert "BEGIN CERTIFICATE" in visible
    assert not [secret for secret in (*secrets, "PRIVATE KEY") if secret in visible]


def as_user(site: Installation, user: str, command: str) -> str:
    """Send a command to node1 with redis-cli, and return the reply as text."""
    return site.run(f"IRONKV_PASSWORD=$(cat {FOLDER}/{user}.secret) redis-cli --user {user} {command}")


def check_rights(site: Installation) -> None:
    assert "NOAUTH" in site.run(f"{REDIS_CLI} -h node1 -p 7000 --tls --cacert $IRONKV_CACERT GET orders")
    assert "user=app" in as_user(site, "app", "CLIENT LIST")  # a worker of RQ 2 does not start without it
    for user, command in [
        ("app", "FLUSHALL"),
        ("app", "SWAPDB 0 1"),
        ("app", "FUNCTION FLUSH"),
        ("app", "IRONKV BACKUP"),
        ("backup", "DEL orders"),
        ("monitor", "GET orders"),
        ("monitor", "CONFIG GET requirepass"),
    ]:
        assert "NOPERM" in as_user(site, user, command)
    visible = as_user(site, "monitor", "INFO everything")
    assert "maxmemory" in visible
    assert not [secret for secret in site.run(f"cat {FOLDER}/*.secret").split() if secret in visible]
    login = f"IRONKV_USER=monitor IRONKV_PASSWORD=$(cat {FOLDER}/monitor.secret)"
    assert "✓ nodes" in site.attempt(f"{login} ironkv doctor")[1]


# -- the week


def migrate_from_redis(site: Installation) -> None:
    set_password, print_user, copy, relay, switch, stop_relaying = blocks_of(*MIGRATION)
    source = f"export IRONKV_SOURCE_PASSWORD={REDIS_PASSWORD}\n"
    address = {"10.0.0.5:6379": REDIS_ADDRESS}
    to_redis = f"REDISCLI_AUTH={REDIS_PASSWORD} {REDIS_CLI} -e -h node1"
    site.application.connect_to(f"redis://:{REDIS_PASSWORD}@{REDIS_ADDRESS}")
    fill = f"for n = 1, {CUSTOMERS} do redis.call('HSET', 'customer:' .. n, 'name', n) end"
    site.run(f'{to_redis} EVAL "{fill}" 0')
    site.run(source + set_password)
    assert site.run(f"{print_user.strip()} | {to_redis}").strip() == "OK"
    copied = site.run(source + filled(copy, address))
    own_options = "IRONKV_PROXY_OPTIONS=--maxclients 5000\n"
    for machine in (*NODES, APP):
        site.machines.run(machine, f"echo {own_options.strip()} > /etc/ironkv/proxy.env")
        site.machines.run(machine, filled(relay, address))
    site.application.connect_to(site.url_of("app.secret"))  # the only change of its settings
    assert switch.strip() in copied
    assert "4 relaying proxies" in site.run(source + switch)
    site.check_orders()
    for machine in (*NODES, APP):
        assert site.machines.run(machine, f"{stop_relaying}cat /etc/ironkv/proxy.env") == own_options
    site.machines.run("node1", "systemctl stop redis")
    site.check_orders()

    site.run(command_of(*MIGRATION, "redis-cli -e ACL SETUSER"))
    old_login = f"IRONKV_PASSWORD={REDIS_PASSWORD} redis-cli --user default PING"
    assert "WRONGPASS" in site.attempt(old_login)[1]


def transfer_leadership(site: Installation) -> None:
    """Make the proxy and the nodes open new connections, because the old ones would survive a mistake."""
    site.run("ironkv members transfer")
    site.application.wait_for_orders()


def run_ids(site: Installation) -> set[str]:
    return {site.run(f"redis-cli -h {node} INFO server | grep -E '^(process|run)_id'") for node in NODES}


def password_findings(site: Installation) -> str:
    """Return what the doctor says about the folder's passwords, in a shell without the tools' environment."""
    findings = site.machines.attempt(ADMIN, f"ironkv doctor --dir {FOLDER}")[1]
    return "\n".join(line for line in findings.splitlines() if " passwords: " in line)


def restart_one_at_a_time(site: Installation) -> None:
    site.run(*blocks_of("upgrade.md", "Rolling restart and upgrade"))


def steps_in(printed: str) -> list[str]:
    """Return the two blocks of commands with which `ironkv init` says how to complete a change of secrets."""
    blocks = re.findall(r"(?:^  .*\n)+", printed[printed.index("The bundles have both") :], re.MULTILINE)
    assert len(blocks) == 2, printed
    return blocks


def is_rejected(site: Installation, user: str, file: str) -> bool:
    return "WRONGPASS" in site.attempt(f"IRONKV_PASSWORD=$(cat {file}) redis-cli --user {user} PING")[1]


def change_the_passwords(site: Installation) -> None:
    (commands,) = blocks_of("security.md", "Change a password in the production setup")
    users = ("app", "admin", "default")
    site.run("redis-cli -e ACL SETUSER default on")  # the migration has locked it, with the password of Redis
    for user in users:
        edit, init = filled(commands, {"app": user}).splitlines()
        site.run(f"cp {FOLDER}/{user}.secret old-{user}\n{edit}")
        assert f"rejects the password in {FOLDER}/{user}.secret" in password_findings(site)
        accept_both, revoke = steps_in(site.machines.run(ADMIN, init))
    site.machines.run(ADMIN, accept_both)
    assert "still accepts another password of app" in password_findings(site)
    site.application.connect_to(site.url_of("app.secret"))
    functions = accept_both.removesuffix("  roll\n")
    site.run(functions + revoke)
    assert password_findings(site).startswith("✓")
    site.run("redis-cli -e PING", on="node2")
    assert all(is_rejected(site, user, f"old-{user}") for user in users)


def wait_until_certificates_are_served(site: Installation) -> None:
    for node in NODES:
        for port in (7000, 8379):
            served = f"openssl s_client -connect {node}:{port} 2>/dev/null | openssl x509"
            new = f"tar -xOf {FOLDER}/{node}.tar node.pem | openssl x509"
            site.run(f"until cmp <({new}) <({served}); do sleep 1; done")


def renew_the_certificates(site: Installation) -> None:
    before = run_ids(site)
    assert OLD_SETTINGS not in install_new_bundles(site)
    wait_until_certificates_are_served(site)
    transfer_leadership(site)
    assert run_ids(site) == before


def rebuild_the_folder(site: Installation) -> None:
    """Each change of the leader opens new connections, which fail unless the certificate is trusted."""
    copy, choose_passwords, rebuild, trust, renew = blocks_of(
        "repair.md", "The folder of `ironkv init` is lost"
    )

    def certificates() -> set[str]:
        return {site.machines.run(node, "cat /etc/ironkv/node.pem") for node in NODES}

    old = certificates()
    site.machines.run(ADMIN, f"{copy}mv {FOLDER}/app.secret copy/\nrm -r {FOLDER}")
    printed = site.machines.run(ADMIN, choose_passwords + rebuild)
    (remove_old,) = re.findall(r"rm .*backup\.secret\.old .*monitor\.secret\.old", printed)
    site.machines.run(ADMIN, f"{remove_old}\nironkv init")  # nobody has these two passwords any more
    assert "keeps its old certificate" in site.run(trust)
    assert certificates() == old
    set_up_prometheus(site)
    transfer_leadership(site)
    site.run(renew)
    assert certificates().isdisjoint(old)
    wait_until_certificates_are_served(site)
    transfer_leadership(site)
    restart_one_at_a_time(site)
    assert password_findings(site).startswith("✓")


def connect_from_a_container(site: Installation) -> None:
    """Network namespaces on two bridges stand in for the containers of Docker and of Docker Compose."""
    (commands,) = blocks_of("proxy.md", "For Docker containers")
    ports = site.proxy_port, site.proxy_port + 1
    for bridge, network in (("docker0", "172.17.0"), ("br-shop", "172.18.0")):
        site.machines.run(APP, CONTAINER.format(bridge=bridge, network=network))
    site.application.stop()
    site.machines.run(APP, filled(commands, {"6379:6380": f"{ports[0]}:{ports[1]}"}))
    site.application.start()
    site.machines.run("node3", f"ip route add 172.17.0.1 via 10.0.0.{MACHINES.index(APP) + 1}")
    for port in ports:
        ping = f"{REDIS_CLI} -h 172.17.0.1 -p {port} PING"
        for container in ("docker0", "br-shop"):
            assert "NOAUTH" in site.machines.run(APP, f"ip netns exec {container} {ping}")
        assert site.machines.attempt("node3", f"timeout 3 {ping}") == (124, "")
    site.machines.run(APP, "iptables -F")
    assert "NOAUTH" in site.machines.run("node3", ping)  # only the rules have kept the neighbor out


def lose_a_busy_worker(site: Installation) -> None:
    """Check that the proxy sees through its sandbox that another user's worker has not read its job."""
    password = site.run(f"cat {FOLDER}/app.secret").strip()
    site.machines.run(APP, BUSY_WORKER.format(port=site.proxy_port, password=password))
    assert site.run("redis-cli -e BLPOP jobs 20").split() == ["jobs", "mail"]


def change_maxmemory(site: Installation) -> None:
    (commands,) = blocks_of("configure.md", "Change a setting while a node runs")
    site.run(filled(commands, {"4gb": "300mb"}))
    site.run("redis-cli CONFIG SET slowlog-max-len 129")
    assert "Permission denied" in site.run("redis-cli CONFIG REWRITE")
    site.run(f"sed -i s/256mb/300mb/ {FOLDER}/settings.toml")
    for _ in range(2):  # the second run changes no setting, but the restart is still due
        assert install_new_bundles(site).count(OLD_SETTINGS) == len(NODES)
    check_maxmemory(site)


def check_maxmemory(site: Installation) -> None:
    """Check that each node has the value of the operator's settings file."""
    line = site.run(f"grep '^maxmemory =' {FOLDER}/settings.toml")
    expected = sources.load(["--maxmemory", line.split('"')[1]], {})
    for node in NODES:
        assert (
            int(site.run(f"redis-cli -h {node} CONFIG GET maxmemory").split()[1]) == expected.limits.maxmemory
        )


def replace_a_machine(site: Installation) -> None:
    """Lose the leader's machine, which is also the first one that the tools try."""
    site.run("ironkv members transfer node1")
    site.machines.replace("node1")
    assert "backed up" in site.run("ironkv backup node1-is-lost.backup --leader", on="node2")
    site.machines.run("node1", f"{IPTABLES.require()} -I INPUT -j DROP")  # a dead machine refuses nothing
    assert site.run("timeout 60 redis-cli -e PING") == "note: node1 does not answer\nPONG\n"
    assert "backed up" in site.run(BACKUP_JOB)
    site.machines.run("node1", f"{IPTABLES.require()} -F")
    site.install_on("node1")
    status, refusal = site.attempt(f"ssh node1 /opt/ironkv/bin/ironkv install - < {FOLDER}/node2.tar")
    assert status != 0
    assert "not an address of this machine" in refusal
    site.run(filled(*blocks_of("members.md", "Replace a node"), {"node2": "node1"}))
    set_up_prometheus(site, "node1")
    site.check_console()


def doors_open_to(site: Installation, machine: str) -> list[str]:
    """Return the ways into the cluster that a machine's files open."""
    program = f"PYTHONPATH={ROOT} {sys.executable} -m tests.guides.removed_machine"
    # Like a stolen disk, the files are used elsewhere: a proxy accepts only clients on its own machine.
    site.run(f"ssh {machine} tar -c -C /etc/ironkv . | ssh node3 'mkdir -p /root/disk; tar -x -C /root/disk'")
    return site.machines.run("node3", f"{program} /root/disk {site.proxy_port} {' '.join(NODES)}").split()


def add_and_remove_a_machine(site: Installation) -> None:
    site.install_on(SPARE)
    commands, _ = blocks_of("members.md", "Add a node")
    assert commands.splitlines()[-1] in site.run(commands)  # `ironkv init` prints the same command
    site.run(f"until ironkv members | grep '{SPARE}.* voter'; do sleep 1; done")
    assert "use an odd number" in site.attempt("ironkv doctor")[1]
    site.run(f"ironkv members transfer {SPARE}")
    site.check_orders()
    section = "members.md", "Remove a node"
    site.run(filled(command_of(*section, "ironkv members remove"), {"node2": SPARE}) + " --yes")
    site.run(f"systemctl stop ironkv@{SPARE}\nsystemctl stop ironkv-proxy", on=SPARE)
    assert {*doors_open_to(site, SPARE)} == {"admin", "default", "proxy", "console", "peer", "join"}
    printed = site.run(filled(command_of(*section, "ironkv init --remove"), {"node2": SPARE}))
    assert "cannot revoke:\n\n  - the bucket's credentials" in printed
    site.machines.run(ADMIN, "\n".join(steps_in(printed)))
    assert doors_open_to(site, SPARE) == []
    assert password_findings(site).startswith("✓")
    site.check_console()


def undo_a_flush(site: Installation) -> None:
    stop, find, export, start_and_import = blocks_of(*UNDO)
    site.run("ironkv members transfer node3")
    site.application.stop()  # it would report that an order cannot be read, if the flush came just then
    site.run("redis-cli -e FLUSHALL")
    site.application.start()
    site.application.stop()
    site.check_doctor()
    site.run(stop, on="node2")
    *_, mistake = site.run(find, on="node2").splitlines()  # the migration has flushed, too
    place = mistake.split()[0]
    assert "merged the rescued data" in site.run(filled(export, {"4711": place}), on="node2")
    site.run(filled(start_and_import, {"--replace": "--replace --yes"}), on="node2")
    site.application.start()


def restore_last_night(site: Installation, restore: Callable[[], object]) -> None:
    """Let the cron job take a backup, and `restore` it some orders later."""
    before = site.application.orders()
    site.run(f"{BACKUP_JOB}\ncp $(ls /var/backups/ironkv/*.backup | tail -n 1) monday.backup")
    site.run(
        filled(
            command_of("production.md", "Schedule a backup", "ironkv backup FILE"), {"FILE": "monday.backup"}
        )
    )
    site.application.wait_for_orders()
    site.application.stop()
    restore()
    site.check_doctor()
    restored = site.stored_orders()
    acknowledged = site.application.orders()
    assert len(before) <= len(restored) < len(acknowledged)
    site.application.lost = {*site.application.lost, *acknowledged[len(restored) :]}
    site.application.start()


def restore_into_the_running_cluster(site: Installation) -> None:
    command = command_of("backup.md", "Restore into a running cluster", "ironkv import monday")
    restore_last_night(site, lambda: site.run(f"{command} --yes"))


def restore_as_a_new_cluster(site: Installation) -> None:
    """Restore a password that a command has added, and one that the settings have lost since."""
    site.run(f"redis-cli -e ACL SETUSER admin '>leaked'\ncp {FOLDER}/monitor.secret old-monitor")

    def change_password_and_restore() -> None:
        (commands,) = blocks_of("security.md", "Change a password in the production setup")
        site.run(f"{filled(commands, {'app': 'monitor'})}rm {FOLDER}/monitor.secret.old")
        site.run("".join(blocks_of("backup.md", "Restore a backup")))

    restore_last_night(site, change_password_and_restore)
    assert "WRONGPASS" in site.attempt("IRONKV_PASSWORD=leaked redis-cli PING")[1]
    assert is_rejected(site, "monitor", "old-monitor")
    assert "PONG" in as_user(site, "monitor", "PING")


def restore_on_new_machines(site: Installation) -> None:
    """Lose all machines but the application's, which keeps trying to write during the whole restore."""
    stop, *steps, start = (
        block.replace("shop2", "shop4") for block in blocks_of("backup.md", "Restore a backup")
    )
    application = site.application
    site.run(f"{BACKUP_JOB}\ncp $(ls /var/backups/ironkv/*.backup | tail -n 1) monday.backup\nrm -rf new")
    application.wait_for_orders()
    for node in NODES:
        site.machines.replace(node)
    for node in NODES:
        site.install_on(node)
    before = application.outcomes()
    application.may_fail = len(before) + 1
    install = blocks_of("production.md", "Start the cluster")[0].splitlines()[1]
    site.run(install)  # the empty nodes start, and must wait
    assert "holds a cluster" in site.attempt("ironkv members found")[1]
    for tool in ("status", "doctor"):
        assert "waits for a cluster" in " ".join(site.attempt(f"ironkv {tool}")[1].split())
    site.run(stop)
    site.run("".join(steps))
    assert application.outcomes() == before
    site.run(start)
    application.wait_for_orders()
    last_restored = max(order for order in site.stored_orders() if order <= len(before))
    application.lost = {*application.lost, *range(last_restored + 1, len(before) + 1)}
    set_up_prometheus(site)


def recover_from_one_machine(site: Installation) -> None:
    recover, start_and_add = blocks_of("repair.md", "When a majority is lost for good")
    site.application.stop()
    site.check_doctor()  # node3 has no lag, so the recovery loses no order
    for node in NODES:
        site.run(f"systemctl stop ironkv@{node}", on=node)
    for node in ("node1", "node2"):
        site.run(f"mv $DATA/{node} $DATA/{node}.lost", on=node)
    name = {"shop2": "shop3"}
    site.run(f"{filled(recover, name).strip()} --yes", on="node3")
    site.run(filled(start_and_add, name))
    site.application.start()


def restart_all_nodes(site: Installation) -> None:
    """With a connection that cannot work, the guide's loop must stop before the first restart."""
    (loop,) = blocks_of("upgrade.md", "Rolling restart and upgrade")
    before = run_ids(site)
    status, output = site.attempt(f"unset IRONKV_CACERT\n{loop}")
    assert status != 0, output
    assert run_ids(site) == before
    site.run(loop)
    assert run_ids(site).isdisjoint(before)
    assert "ironkv@" not in "".join(
        line for line in install_new_bundles(site).splitlines() if OLD_SETTINGS in line
    )
    check_maxmemory(site)


NODE_IS_DOWN = ("IronKVClusterError", "IronKVNodeDown")
"""Alerts that monitoring.md announces for a node that is down for 30 s or for a minute."""
WEEK: dict[Callable[[Installation], None], tuple[str, ...]] = {
    migrate_from_redis: (),
    change_the_passwords: NODE_IS_DOWN,
    renew_the_certificates: (),
    rebuild_the_folder: NODE_IS_DOWN,
    lose_a_busy_worker: (),
    connect_from_a_container: (),
    change_maxmemory: (),
    replace_a_machine: NODE_IS_DOWN,
    add_and_remove_a_machine: NODE_IS_DOWN,
    undo_a_flush: NODE_IS_DOWN,
    restore_into_the_running_cluster: (),
    restore_as_a_new_cluster: (*NODE_IS_DOWN, "IronKVClusterUnreachable"),
    restore_on_new_machines: (*NODE_IS_DOWN, "IronKVClusterUnreachable"),
    recover_from_one_machine: (*NODE_IS_DOWN, "IronKVClusterUnreachable"),
    restart_all_nodes: NODE_IS_DOWN,
}
"""The steps in their order, each with the alerts that may fire while it lasts."""


@pytest.fixture(params=["stand-in", pytest.param("systemd", marks=pytest.mark.nightly)])
def site(request: pytest.FixtureRequest) -> Iterator[Installation]:
    OPENSSL.require()
    # The stand-in for ssh cannot leave a container, so the operator's machine is never booted.
    booted = [*NODES, APP] if request.param == "systemd" else []
    # The usual temporary folder may be in memory, of which the doctor rightly warns.
    with (
        tempfile.TemporaryDirectory(dir="/var/tmp") as folder,
        machines(Path(folder), MACHINES, booted) as running,
    ):
        prefix = running.shared / "installed"
        if booted:
            install_wheel(running, prefix)
        else:
            link_to_checkout(running, prefix)
        yield Installation(running, prefix)
        for name in (*NODES, APP):  # pytest shows the logs if the test has failed
            logs = "journalctl -n 60 -u 'ironkv*'" if name in booted else "tail -n 60 /run/ironkv*.log"
            print(f"== {name}\n{running.attempt(name, logs)[1]}", file=sys.stderr)


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.timeout(1800)  # most of the time is spent waiting, and a busy machine needs over ten minutes
def test_one_cluster_lives_through_the_guides(site: Installation) -> None:
    steps = {step.__name__: step for step in WEEK}
    chosen = os.environ.get("GUIDE_STEPS", ",".join(steps)).split(",")
    began_s = time.time()
    is_migrated = migrate_from_redis.__name__ in chosen
    set_up(site, has_redis=is_migrated)
    site.check_doctor()
    site.check_alerts(began_s, ())
    if not is_migrated:
        site.application.connect_to(site.url_of("app.secret"))
    for name in chosen:
        began_s = time.time()
        steps[name](site)
        site.check_orders()
        assert int(site.run("redis-cli -e DBSIZE")) == 1 + (CUSTOMERS if is_migrated else 0)
        site.check_doctor()
        site.check_alerts(began_s, WEEK[steps[name]])
        print(f"{name}: {time.time() - began_s:.0f} s, {len(site.application.orders()):,} orders so far")
    check_rights(site)
