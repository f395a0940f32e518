"""One cluster lives through the guides: it is set up by production.md, and then has a bad week.

The commands are those of the pages. An application writes through the proxy all the time, except where a
guide says to stop the clients. After each step, the application has seen no error, the cluster has each of
its orders once, the doctor has no warning, and Prometheus has no alert.

The test runs in two forms. The ordinary form links to this checkout instead of running pip, and its
`systemctl` is a stand-in. The nightly form builds and installs a wheel, and boots node2 and node3
with a real systemd. In both, `ssh` is a stand-in, `maxmemory` suits a small machine, Prometheus
scrapes more often, and the test answers questions with `--yes`.

`GUIDE_STEPS=undo_a_flush,restart_all_nodes` runs only these steps of the week.
"""

from __future__ import annotations

import os
import shlex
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
    MACHINES,
    NODES,
    REDIS_PASSWORD,
    Installation,
    install_wheel,
    link_to_checkout,
)
from tests.guides.machines import machines
from tests.guides.production import SECRETS, settings_file
from tests.guides.sections import blocks_of, command_of, filled
from tests.programs import OPENSSL

MIGRATION = "migration.md", "From a running Redis to IronKV"
UNDO = "undo.md", "Undo from a node's directory"
BACKUP_JOB = "/etc/cron.daily/ironkv-backup"
CUSTOMERS = 2_000
"""Number of keys that the old Redis has in addition to the orders."""


def test_settings_file_is_valid(tmp_path: Path) -> None:
    file = tmp_path / "ironkv.toml"
    file.write_text(settings_file({name: f"the-long-secret-of-{name}" for name in SECRETS}))
    settings = sources.load([str(file), "--node-id", "node2"], {})
    assert settings.server.requirepass == "the-long-secret-of-admin"
    assert "app on >the-long-secret-of-app " in settings.server.users


# -- the production guide


def set_up(site: Installation) -> None:
    def blocks(heading: str) -> list[str]:
        return blocks_of("production.md", heading)

    (settings,) = blocks("Write the settings")
    environment, _ = blocks("Set up the tools")
    first_commands = [*blocks("Create certificates and passwords"), filled(settings, {"6gb": "256mb"})]
    site.machines.run(ADMIN, "".join([*first_commands, environment]))
    site.run(*blocks("Start the nodes"))
    site.check_doctor()

    proxy, client = blocks("Connect the application")
    site.run(proxy)
    python = f"PYTHONPATH={site.machines.shared}/shop /usr/bin/python3 -c {shlex.quote(client)}"
    site.run(f"ssh {APP} APP_PASSWORD=$(cat app.secret) {shlex.quote(python)}")

    site.run(*blocks("Set up Prometheus"))
    site.run(*blocks("Schedule a backup"))
    site.run(*blocks("Test the restore"))
    findings = site.attempt(command_of("production.md", "Checklist", "ironkv doctor"))[1]
    assert "✓ certificates" in findings
    assert "✓ proxies" in findings


def as_user(site: Installation, user: str, command: str) -> str:
    """Send a command to node1 with redis-cli, and return the reply as text."""
    return site.run(f"IRONKV_PASSWORD=$(cat {user}.secret) redis-cli --user {user} {command}")


def check_rights(site: Installation) -> None:
    assert "NOAUTH" in site.run("command redis-cli -h node1 -p 7000 --tls --cacert ca.pem GET orders")
    assert "user=app" in as_user(site, "app", "CLIENT LIST")  # a worker of RQ 2 does not start without it
    for user, command in [
        ("app", "FLUSHALL"),
        ("app", "IRONKV BACKUP"),
        ("backup", "DEL orders"),
        ("monitor", "GET orders"),
        ("monitor", "CONFIG GET requirepass"),
    ]:
        assert "NOPERM" in as_user(site, user, command)
    visible = as_user(site, "monitor", "INFO everything")
    assert "maxmemory" in visible
    assert not [secret for secret in site.run("cat *.secret").split() if secret in visible]
    login = "IRONKV_USER=monitor IRONKV_PASSWORD=$(cat monitor.secret)"
    assert "✓ nodes" in site.attempt(f"{login} ironkv doctor")[1]


# -- the week


def migrate_from_redis(site: Installation) -> None:
    set_password, copy, relay, switch, stop_relaying = blocks_of(*MIGRATION)
    source = f"export IRONKV_SOURCE_PASSWORD={REDIS_PASSWORD}\n"
    site.application.connect_to(f"redis://:{REDIS_PASSWORD}@10.0.0.5:6379")
    fill = f"for n = 1, {CUSTOMERS} do redis.call('HSET', 'customer:' .. n, 'name', n) end"
    site.run(f'REDISCLI_AUTH={REDIS_PASSWORD} command redis-cli -e -h redis EVAL "{fill}" 0')
    site.run(source + set_password)
    copied = site.run(source + copy)
    for node in NODES:
        site.run(relay, on=node)
    site.application.connect_to(f"redis://:{REDIS_PASSWORD}@127.0.0.1:6379")
    assert switch.strip() in copied
    assert "3 relaying proxies" in site.run(source + switch)
    site.check_orders()
    if APP not in site.machines.booted:
        site.application.stop()  # only a real systemd keeps the proxy's port open during a restart
    for node in NODES:
        site.run(stop_relaying, on=node)
    if APP not in site.machines.booted:
        site.application.start()
    site.machines.run("redis", "systemctl stop redis")
    site.check_orders()

    site.application.connect_to(site.url_of("app", "app.secret"))
    site.run(command_of(*MIGRATION, "redis-cli -e ACL SETUSER"))
    old_login = f"IRONKV_PASSWORD={REDIS_PASSWORD} redis-cli --user default PING"
    assert "WRONGPASS" in site.attempt(old_login)[1]
    site.run(BACKUP_JOB)
    assert "orders" in site.run(*blocks_of("production.md", "Test the restore"))


def transfer_leadership(site: Installation) -> None:
    """Make the proxy and the nodes open new connections, because the old ones would survive a mistake."""
    site.run("ironkv members transfer")
    site.application.wait_for_orders()


def change_the_password(site: Installation) -> None:
    add_new, remove_old = blocks_of("security.md", "Change a password")
    site.run(f"cp app.secret old.secret\n{add_new}")
    transfer_leadership(site)
    site.application.connect_to(site.url_of("app", "app.secret.new"))
    site.run(remove_old)
    transfer_leadership(site)
    assert "WRONGPASS" in site.attempt("IRONKV_PASSWORD=$(cat old.secret) redis-cli --user app PING")[1]


def renew_the_certificates(site: Installation) -> None:
    section = "production.md", "Create certificates and passwords"
    _, create = blocks_of(*section)
    site.run(create + command_of(*section, "./copy-files"))
    for node in NODES:
        for port in (7000, 8379):
            served = f"openssl s_client -connect {node}:{port} 2>/dev/null | openssl x509"
            site.run(f"until cmp {node}.pem <({served}); do sleep 1; done")


def change_maxmemory(site: Installation) -> None:
    for commands in blocks_of("configure.md", "Change a setting while a node runs"):
        site.run(filled(commands, {"4gb": "300mb"}))
    assert "Permission denied" in site.run("redis-cli CONFIG REWRITE")
    check_maxmemory(site)


def check_maxmemory(site: Installation) -> None:
    """Check that each node has the value of the operator's settings file."""
    expected = sources.load(["--maxmemory", site.run("grep '^maxmemory =' ironkv.toml").split('"')[1]], {})
    for node in NODES:
        assert (
            int(site.run(f"redis-cli -h {node} CONFIG GET maxmemory").split()[1]) == expected.limits.maxmemory
        )


def replace_a_machine(site: Installation) -> None:
    """Lose the leader's machine, which has the operator's files and is the first one that the tools try."""
    site.run("ironkv members transfer node1")
    site.run("tar -c -C /srv ironkv | ssh vault 'cat > secrets.tar'")
    site.machines.replace("node1")
    assert "backed up" in site.run("ironkv backup node1-is-lost.backup --leader", on="node2")
    site.install_on("node1")
    site.machines.run("node1", "ssh vault cat secrets.tar | tar -x -C /srv")
    (commands,) = blocks_of("members.md", "Replace a node")
    copy_files, start = filled(commands, {"node2": "node1"}).split("\n", 1)
    site.machines.run("node1", f"cd /srv/ironkv\n{copy_files}")  # the tools' environment is one of the files
    site.run(start)
    proxy, _ = blocks_of("production.md", "Connect the application")
    site.run(filled(proxy, {"node1 node2 node3": "node1"}))
    (prometheus,) = blocks_of("production.md", "Set up Prometheus")
    site.run(filled(prometheus, {"node1 node2": "node1"}))
    site.run(*blocks_of("production.md", "Schedule a backup"))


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
    site.run(f"{BACKUP_JOB}\nssh vault 'cat $(ls ironkv/*.backup | tail -n 1)' > monday.backup")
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
    restore_last_night(site, lambda: site.run("".join(blocks_of("backup.md", "Restore a backup"))))


def restart_all_nodes(site: Installation) -> None:
    """With a connection that cannot work, the guide's loop must stop before the first restart."""
    (loop,) = blocks_of("upgrade.md", "Rolling restart and upgrade")

    def run_ids() -> set[str]:
        return {site.run(f"redis-cli -h {node} INFO server | grep -E '^(process|run)_id'") for node in NODES}

    before = run_ids()
    status, output = site.attempt(f"unset IRONKV_CACERT\n{loop}")
    assert status != 0, output
    assert run_ids() == before
    site.run(loop)
    assert run_ids().isdisjoint(before)
    check_maxmemory(site)


NODE_IS_DOWN = ("IronKVClusterError", "IronKVNodeDown")
"""Alerts that monitoring.md announces for a node that is down for 30 s or for a minute."""
WEEK: dict[Callable[[Installation], None], tuple[str, ...]] = {
    migrate_from_redis: (),
    change_the_password: (),
    renew_the_certificates: (),
    change_maxmemory: (),
    replace_a_machine: NODE_IS_DOWN,
    undo_a_flush: NODE_IS_DOWN,
    restore_into_the_running_cluster: (),
    restore_as_a_new_cluster: (*NODE_IS_DOWN, "IronKVClusterUnreachable"),
    restart_all_nodes: NODE_IS_DOWN,
}
"""The steps in their order, each with the alerts that may fire while it lasts."""


@pytest.fixture(params=["stand-in", pytest.param("systemd", marks=pytest.mark.nightly)])
def site(request: pytest.FixtureRequest) -> Iterator[Installation]:
    OPENSSL.require()
    # The stand-in for ssh cannot leave a container, so the operator's machine is never booted.
    booted = [name for name in NODES if name != ADMIN] if request.param == "systemd" else []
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
        for name in NODES:  # pytest shows the logs if the test has failed
            logs = "journalctl -n 60 -u 'ironkv*'" if name in booted else "tail -n 60 /run/ironkv*.log"
            print(f"== {name}\n{running.attempt(name, logs)[1]}", file=sys.stderr)


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.timeout(1800)  # most of the time is spent waiting, and a busy machine needs over ten minutes
def test_one_cluster_lives_through_the_guides(site: Installation) -> None:
    steps = {step.__name__: step for step in WEEK}
    chosen = os.environ.get("GUIDE_STEPS", ",".join(steps)).split(",")
    began_s = time.time()
    set_up(site)
    site.check_doctor()
    site.check_alerts(began_s, ())
    is_migrated = migrate_from_redis.__name__ in chosen
    if not is_migrated:
        site.application.connect_to(site.url_of("app", "app.secret"))
    for name in chosen:
        began_s = time.time()
        steps[name](site)
        site.check_orders()
        assert int(site.run("redis-cli -e DBSIZE")) == 1 + (CUSTOMERS if is_migrated else 0)
        site.check_doctor()
        site.check_alerts(began_s, WEEK[steps[name]])
        print(f"{name}: {time.time() - began_s:.0f} s, {len(site.application.orders()):,} orders so far")
    check_rights(site)
