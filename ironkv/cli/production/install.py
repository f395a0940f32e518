"""`ironkv install`: installs a bundle on this machine, and starts its node and its proxy, or only a proxy.

All checks come before the first change. The changes follow from comparing the bundle with the machine, and
each file is replaced atomically, so a second run completes an interrupted one. The data directory is only
read. Only the first installation starts the services. After that, a running service is never restarted,
because the other nodes may be down, and a stopped one stays stopped, because it may be under repair.
"""

import argparse
import contextlib
import grp
import json
import os
import pwd
import shutil
import socket
import stat
import subprocess
import time
import tomllib
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from ironkv import exit_status
from ironkv.admin.local.processes import port_is_free
from ironkv.cli import arguments, output
from ironkv.cli.failure import Refused
from ironkv.cli.files import reading
from ironkv.cli.pages import shared_file, with_full_paths
from ironkv.cli.production import bundle
from ironkv.cli.production.inventory import (
    ADMIN_SECRET,
    AUTHORITY,
    CREDENTIALS,
    DATA,
    INSTALLED,
    INVENTORY,
    LOST_FOLDER,
    PROXY_ONLY,
    Inventory,
    node_id,
)
from ironkv.cli.production.node_file import CERTIFICATE, OWN_SETTINGS, checked
from ironkv.config.settings import Settings
from ironkv.storage.directory import replacing
from ironkv.storage.disk_space import NETWORK, filesystem
from ironkv.storage.high_water import HighWaterMark
from ironkv.system import cgroups, tls, x509
from ironkv.system.file_status import exists, is_dir, is_file
from ironkv.system.process_info import listening_pids, port_owner
from ironkv.system.units import size

USER: Final = "ironkv"
NOBODY: Final = 65534
PROGRAMS: Final = Path("/opt/ironkv/bin")
"""Folder from which the units run IronKV."""
COMMAND_LINK: Final = Path("/usr/local/bin/ironkv")
UNITS: Final = Path("/etc/systemd/system")
PROXY: Final = "ironkv-proxy"
"""Name of the proxy's service, and of its user, who can read neither the node's secrets nor its data."""
OUTDATED: Final = Path("/run/ironkv-outdated")
"""Folder with a file for each service that was running when its settings changed. The file has the pid."""
STARTED: Final = INSTALLED / "generated" / "started"
"""Empty file that exists once an installation has started the services."""


class _WantedFile(NamedTuple):
    """A file to install. Root owns it."""

    path: Path
    content: bytes
    mode: int
    """Permissions. A file that only its group may read gets the group of the node."""
    read_by: str = ""
    """Service that must be restarted for the new content to take effect; empty if none must."""


class _PlannedChange(NamedTuple):
    description: str
    make: Callable[[], object]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = (
        "Run this command as root. It creates the users of the services, the files in /etc/ironkv and the "
        "systemd units, and starts the node and the proxy. With the bundle proxy.tar, it sets up only the "
        "proxy. It never changes the data. A later run neither starts nor restarts a service, but says when "
        "that is needed.\n\n"
        "example:\n  ssh root@node1 /opt/ironkv/bin/ironkv install - < ironkv-production/node1.tar"
    )
    parser.add_argument(
        "bundle",
        type=arguments.path_or_stream,
        metavar="BUNDLE",
        help="this machine's file from `ironkv init`, or - for standard input",
    )
    parser.add_argument("--dry-run", action="store_true", help="check and list the changes, but make none")
    parser.add_argument(
        "--behind-nat",
        action="store_true",
        help="accept a bundle for an address that this machine does not have itself",
    )
    parser.add_argument(
        "--force", action="store_true", help="accept a bundle from an outdated copy of the folder"
    )
    arguments.add_json(parser)


def run(options: argparse.Namespace) -> int:
    if os.geteuid() != 0:
        raise Refused("only root can install a bundle", exit_status.NO_PERMISSION)
    if shutil.which("systemctl") is None:
        raise Refused("this machine has no systemd: docs/production.md shows the setup by hand")
    with reading(options.bundle) as stream:
        content = bundle.unpack(stream)
    inventory = Inventory.parse(content[INVENTORY], "the bundle")
    node = "" if inventory.host == PROXY_ONLY else f"ironkv@{node_id(inventory.host)}"
    pids = {service: _main_pid(service) for service in (node, PROXY) if service}
    installed = Inventory.read(INSTALLED)

    _check_machine(inventory, installed, is_behind_nat=options.behind_nat)
    if installed is not None and not options.force:
        _check_up_to_date(inventory, installed)
    if not _can_import("ironkv"):
        raise Refused(
            f"the services cannot run IronKV from {PROGRAMS.parent}. Install it there, readable for all "
            "users, with a Python outside /home and /root: docs/install.md#get-python"
        )
    wanted = _proxy_files(content, inventory)
    keeps_certificate = False
    if node:
        _check_node(content, node, pids[node])
        keeps_certificate = _is_too_early_for_certificate(content, inventory.host)
        if keeps_certificate:
            content[CERTIFICATE] = (INSTALLED / CERTIFICATE).read_bytes()
        wanted += _node_files(content, inventory, node)
    ports = [inventory.proxy_port, inventory.proxy_port + 1]
    _check_ports(ports, "the proxy", pids[PROXY], "choose another `ironkv init --proxy-port`")

    files = [file for file in wanted if not _is_installed(file)]
    outdated = [
        service
        for service, pid in pids.items()
        if pid
        and (
            any(file.read_by == service for file in files) or _content_of(OUTDATED / service) == pid.encode()
        )
    ]
    stopped = [service for service, pid in pids.items() if not pid and exists(STARTED)]
    machine = inventory.host if node else socket.gethostname()
    with arguments.commentary(options):
        for change in _changes(files, pids):
            print(f"{machine}: {'would ' * options.dry_run}{change.description}", flush=True)
            if not options.dry_run:
                change.make()
        if not options.dry_run:
            running = ", and the node and the proxy are running" if node else ", and the proxy is running"
            print(f"{machine}: the bundle is installed{'' if stopped else running}")
        if keeps_certificate:
            print(
                f"{machine}: the node keeps its old certificate, because the authority of the new one is "
                "new, too. Once all nodes, proxies and other clients trust that authority, install this "
                "bundle again"
            )
        for service in stopped:
            advice = f"To start it, run `systemctl enable --now {service}`"  # it may be disabled, too
            print(f"{machine}: {service} is not running. {advice}")
        for service in outdated:
            advice = "Do a rolling restart: docs/upgrade.md#rolling-restart-and-upgrade"
            if service == PROXY:
                advice = f"Run `systemctl reload {PROXY}`"
            print(with_full_paths(f"{machine}: {service} still runs with its old settings. {advice}"))
    if options.json:
        written = [str(file.path) for file in files]
        result = {"written": written, "needs_restart": outdated, "stopped": stopped}
        output.as_json({**result, "needs_second_run": keeps_certificate})
    return 0


# -- checks, which raise Refused


def _check_machine(inventory: Inventory, installed: Inventory | None, *, is_behind_nat: bool) -> None:
    """Check that the bundle is for this machine and for its cluster."""
    if installed is not None:
        if installed.id != inventory.id:
            raise Refused(
                "this machine belongs to another cluster, whose bundle came from another folder of `ironkv "
                f"init`. Use that folder. If it is lost, rebuild it, which keeps the data: see {LOST_FOLDER}"
            )
        if installed.host == inventory.host:
            return
        if inventory.host == PROXY_ONLY:
            raise Refused(
                f"this bundle is for a machine without a node, but this machine is {installed.host}. Its own "
                f"bundle, {bundle.file_name(installed.host)}, includes the proxy"
            )
        if installed.host != PROXY_ONLY:
            raise Refused(
                f"this bundle is for {inventory.host}, but this machine is {installed.host}. If the machine "
                "has a new name or address, see "
                "docs/members.md#change-an-address-in-the-production-setup"
            )
    for file in (*INSTALLED.glob("*.toml"), INSTALLED / "tools.env"):
        if exists(file):
            raise Refused(f"{file} was written by hand, so this machine may belong to another cluster")
    # A new node stores its list of founders, and would wait for a misspelled one even after a correction.
    addresses = {host: _resolve(host) for host in inventory.hosts}
    if not (is_behind_nat or inventory.host == PROXY_ONLY or _is_this_machine(addresses[inventory.host])):
        raise Refused(
            f"this bundle is for {inventory.host}, which is not an address of this machine "
            f"({socket.gethostname()}). If the other nodes do reach this machine there, add --behind-nat"
        )


def _check_up_to_date(inventory: Inventory, installed: Inventory) -> None:
    if inventory.revisions[: len(installed.revisions)] != installed.revisions:
        raise Refused(
            "this bundle is outdated: this machine has got later changes of the settings, the secrets "
            "or the machines. Run `ironkv init` in the newest copy of the folder. If that copy is lost, "
            f"repeat those changes in this one and add --force, or rebuild the folder: see {LOST_FOLDER}"
        )


def _resolve(host: str) -> list[Any]:
    """Return the result of `getaddrinfo` for a machine of the cluster."""
    try:
        return socket.getaddrinfo(host, 9, type=socket.SOCK_DGRAM)
    except OSError as error:
        raise Refused(
            f"{host} cannot be resolved on this machine: {error.strerror}. Add it to DNS or /etc/hosts. If "
            f"the name is wrong, run `ironkv init --remove {host}` with the right one"
        ) from None


def _is_this_machine(addresses: list[Any]) -> bool:
    for family, kind, _, _, target in addresses:
        # This sends nothing. A test with bind() would pass for any address under ip_nonlocal_bind.
        with contextlib.suppress(OSError), socket.socket(family, kind) as probe:
            probe.connect(target)
            if probe.getsockname()[0] in (target[0], "127.0.0.1"):
                return True
    return False


def _check_node(content: dict[str, bytes], node: str, pid: str) -> None:
    """Check that the bundle's node can run here. `pid` is empty if its service `node` is stopped."""
    settings = checked(tomllib.loads(content[bundle.SETTINGS].decode()), "the bundle")
    _check_certificate(content[CERTIFICATE])
    if settings.archive.url and not _can_import("obstore, pyrage"):
        raise Refused("the archive needs the extra `archive`: see docs/install.md#the-extra-archive")
    _check_memory(settings)
    _check_data_directory(DATA / settings.node.id, settings)
    if pid:
        _check_same_ports(settings, node)
    ports = [settings.server.port, settings.cluster.port, settings.http.port]
    _check_ports(ports, "the node", pid, f"change the port in {OWN_SETTINGS}, and run `ironkv init` again")


def _check_certificate(pem: bytes) -> None:
    certificate, *_ = x509.parse(pem)
    if certificate is None:
        raise Refused("the bundle's certificate cannot be read: run `ironkv init` again")
    if time.time() > certificate.not_after:
        raise Refused("the bundle's certificate has expired: run `ironkv init` again, or correct the clock")
    if time.time() < certificate.not_before:
        raise Refused(
            "the bundle's certificate is not valid yet: check the clocks here and where it was made"
        )


def _can_import(modules: str) -> bool:
    """Return whether a user without privileges can import these modules with the Python of the services."""
    with contextlib.suppress(OSError):
        command = [f"{PROGRAMS}/python", "-I", "-c", f"import {modules}"]
        done = subprocess.run(
            command, user=NOBODY, group=NOBODY, extra_groups=[], cwd="/", env={}, capture_output=True
        )
        return done.returncode == 0
    return False


def _check_memory(settings: Settings) -> None:
    memory = min(cgroups.machine_bytes(), cgroups.memory_limit() or cgroups.machine_bytes())
    safe = cgroups.safe_maxmemory(memory)
    if settings.limits.maxmemory > safe:
        raise Refused(
            f"this machine has {size(memory)} of memory, which is too little for a maxmemory of "
            f"{size(settings.limits.maxmemory)}. Run `ironkv init --maxmemory {safe >> 20}mb`, or less if "
            "the application runs here too"
        )


def _check_data_directory(directory: Path, settings: Settings) -> None:
    if (kind := filesystem(directory)) in NETWORK:
        raise Refused(f"{directory} is on {kind}, a network file system: mount a local disk at {DATA}")
    file = directory / "identity"
    if not is_file(file):
        return
    try:
        identity = json.loads(file.read_bytes())
        node = identity["node"]
        cluster = identity["cluster"]
        dropped = {*identity.get("members", ())} - {each.id for each in settings.cluster.nodes}
    except ValueError, KeyError, TypeError:
        raise Refused(f"{file} is damaged: see docs/repair.md", exit_status.FATAL_ERROR) from None
    if node != settings.node.id:
        raise Refused(
            f"{directory} has the data of {node}. Move it away, and put the directory that belongs to "
            f"{settings.node.id} in its place, if there is one"
        )
    if cluster != settings.cluster.name:
        raise Refused(
            f"{directory} has the data of the cluster {cluster}, but the bundle is for the cluster "
            f"{settings.cluster.name}. A cluster cannot be renamed, so run `ironkv init --name {cluster}` to "
            "keep this data. Only if you no longer need the data, stop the node and move the directory away"
        )
    # A directory keeps the members of its first start until its log names others. Without a first write to
    # the log, the node would wait forever for the vote of a machine whose name was a typo.
    if dropped and HighWaterMark(directory / "journal").read() is None:
        raise Refused(
            f"{settings.node.id} has never had a leader, and its data directory still waits for "
            f"{' and '.join(sorted(dropped))}. Run `systemctl stop ironkv@{settings.node.id}`, move "
            f"{directory} away, and install the bundle again"
        )


def _check_same_ports(settings: Settings, node: str) -> None:
    """Check that a running node keeps its ports. After a rolling restart, the others would not find it."""
    try:
        old = tomllib.loads((INSTALLED / f"{settings.node.id}.toml").read_text("utf-8"))
        ports = old["server"]["port"], old["cluster"]["port"]
    except FileNotFoundError, ValueError, KeyError, TypeError:  # the bundle will repair this file
        return
    if ports != (settings.server.port, settings.cluster.port):
        raise Refused(
            f"{node} runs on the ports {ports[0]} and {ports[1]}, which a rolling restart cannot change. "
            f"Restore them in {OWN_SETTINGS} and run `ironkv init` again, or stop all nodes first: see "
            "docs/members.md#change-all-addresses"
        )


def _check_ports(ports: list[int], user: str, pid: str, remedy: str) -> None:
    """Check that each port is free, or belongs to the service itself. `pid` is empty for a stopped one."""
    for port in ports:
        if not port_is_free("0.0.0.0", port) and pid not in map(str, listening_pids(port)):
            raise Refused(
                f"{user} needs port {port}, which is taken by {port_owner(port)}. Stop that process, "
                f"or {remedy}",
                exit_status.UNAVAILABLE,
            )


# -- changes


def _is_too_early_for_certificate(content: dict[str, bytes], host: str) -> bool:
    """Return whether the bundle's certificate is from a CA that is new here, while the old one still works.

    The other machines may not have the new CA yet either, and would reject the new certificate.
    """

    def is_accepted(certificate: bytes, trusted: bytes) -> bool:
        return bundle.certificate_rejection(certificate, trusted, host, Path("/run")) is None

    try:
        old = {name: (INSTALLED / name).read_bytes() for name in (CERTIFICATE, AUTHORITY)}
        is_new = not is_accepted(content[CERTIFICATE], old[AUTHORITY])
        return is_new and is_accepted(old[CERTIFICATE], content[AUTHORITY])
    except FileNotFoundError, tls.TlsError:  # the bundle will repair these files
        return False


def _proxy_files(content: dict[str, bytes], inventory: Inventory) -> list[_WantedFile]:
    """Return the files that every machine has. The inventory comes first, to claim the machine."""
    environment = (
        f"IRONKV_ENDPOINTS={inventory.endpoints}\n"
        f"IRONKV_CACERT={INSTALLED / AUTHORITY}\n"
        f"IRONKV_PROXY_PORTS='--port {inventory.proxy_port} --fail-fast-port {inventory.proxy_port + 1}'\n"
    )
    return [
        _WantedFile(INSTALLED / INVENTORY, content[INVENTORY], 0o644),
        _WantedFile(INSTALLED / AUTHORITY, content[AUTHORITY], 0o644),
        _WantedFile(INSTALLED / "generated" / "proxy.env", environment.encode(), 0o644, PROXY),
        _unit(f"{PROXY}.service", PROXY),
    ]


def _node_files(content: dict[str, bytes], inventory: Inventory, node: str) -> list[_WantedFile]:
    """Return the further files of a machine that runs the service `node`."""
    name = node_id(inventory.host)
    settings_file = INSTALLED / f"{name}.toml"
    is_same = _same_to_running_node(_content_of(settings_file), content[bundle.SETTINGS])
    shell = inventory.shell_files(INSTALLED)
    return [
        _WantedFile(INSTALLED / CERTIFICATE, content[CERTIFICATE], 0o640),
        _WantedFile(settings_file, content[bundle.SETTINGS], 0o640, "" if is_same else node),
        _WantedFile(INSTALLED / "generated" / f"{name}.env", content[CREDENTIALS], 0o600, node),
        _WantedFile(INSTALLED / ADMIN_SECRET, content[ADMIN_SECRET], 0o600),
        *(_WantedFile(INSTALLED / each, shell[each], 0o755 if "bin/" in each else 0o644) for each in shell),
        _unit("ironkv@.service", node),
    ]


def _unit(name: str, service: str) -> _WantedFile:
    return _WantedFile(UNITS / name, shared_file(f"deploy/systemd/{name}").read_bytes(), 0o644, service)


def _same_to_running_node(old: bytes | None, new: bytes) -> bool:
    """Return whether two settings files differ at most in the members.

    A running node has those from the cluster's log. It still needs a restart after it has ceased to be the
    only node, so that the doctor sees that the node can no longer found a cluster alone.
    """
    try:
        trees = [tomllib.loads(each.decode()) for each in (old or b"", new)]
        for tree in trees:
            tree["cluster"]["nodes"] = len(tree["cluster"]["nodes"]) > 1
    except ValueError, KeyError, TypeError:
        return False
    return trees[0] == trees[1]


def _changes(files: list[_WantedFile], pids: dict[str, str]) -> Iterator[_PlannedChange]:
    for service in pids:
        user = PROXY if service == PROXY else USER
        try:
            grp.getgrnam(user)
        except KeyError:  # Debian's `adduser --system` creates a user without a group
            yield _PlannedChange(f"create the group {user}", partial(_run, "groupadd", "--system", user))
        try:
            pwd.getpwnam(user)
        except KeyError:
            yield _PlannedChange(f"create the user {user}", partial(_create_user, user))
    for file in files:
        yield _PlannedChange(f"write {file.path}", partial(_install, file, pids.get(file.read_by, "")))
    if is_dir(COMMAND_LINK.parent) and not os.path.lexists(COMMAND_LINK):
        yield _PlannedChange(f"link {COMMAND_LINK}", partial(COMMAND_LINK.symlink_to, PROGRAMS / "ironkv"))
    yield _PlannedChange("let systemd read the units", partial(_run, "systemctl", "daemon-reload"))
    if exists(STARTED):
        return
    yield _PlannedChange(f"enable {' and '.join(pids)}", partial(_run, "systemctl", "enable", *pids))
    for service, pid in pids.items():
        if not pid:
            yield _PlannedChange(f"start {service}", partial(_start, service))
    yield _PlannedChange(f"write {STARTED}", partial(_install, _WantedFile(STARTED, b"", 0o644), ""))


def _content_of(path: Path) -> bytes | None:
    return path.read_bytes() if exists(path) else None


def _group_of(file: _WantedFile) -> int:
    """Return the id of the file's group. Raises KeyError while the group of the node does not exist."""
    return grp.getgrnam(USER).gr_gid if file.mode == 0o640 else 0


def _is_installed(file: _WantedFile) -> bool:
    try:
        found = file.path.stat()
        has_rights = (found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode)) == (
            0,
            _group_of(file),
            file.mode,
        )
    except FileNotFoundError, KeyError:
        return False
    return has_rights and file.path.read_bytes() == file.content


def _install(file: _WantedFile, outdated_pid: str) -> None:
    """Write a file. `outdated_pid` is the running process that has read the old content, if there is one."""
    if outdated_pid:  # recorded first, so that the next run reports the restart even if this one is killed
        OUTDATED.mkdir(exist_ok=True)
        (OUTDATED / file.read_by).write_text(outdated_pid)
    if file.path.is_relative_to(INSTALLED):
        file.path.parent.mkdir(exist_ok=True)
        file.path.parent.chmod(0o755)
    with replacing(file.path) as out:
        out.write(file.content)
        os.fchown(out.fileno(), 0, _group_of(file))
        os.fchmod(out.fileno(), file.mode)


def _create_user(user: str) -> None:
    home = str(DATA) if user == USER else "/nonexistent"
    _run("useradd", "--system", "--gid", user, "--home-dir", home, "--shell", "/usr/sbin/nologin", user)


def _start(service: str) -> None:
    # After six failed starts, systemd would refuse this one, although the new bundle may be the repair.
    with contextlib.suppress(Refused):
        _run("systemctl", "reset-failed", service)
    try:
        _run("systemctl", "start", service)
    except Refused:
        raise Refused(f"{service} has failed to start: `journalctl -u {service}` shows why") from None


def _main_pid(service: str) -> str:
    """Return the process id of a service, or an empty string if the service is not running."""
    pid = _run("systemctl", "show", "--property=MainPID", "--value", service)
    return "" if pid == "0" else pid


def _run(*command: str) -> str:
    """Run a program of the system, and return its output. Raises Refused, OSError."""
    # After `su` without a dash, root's PATH lacks the folder of useradd.
    environment = {**os.environ, "PATH": f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"}
    done = subprocess.run(
        command, env=environment, umask=0o022, stdin=subprocess.DEVNULL, capture_output=True, text=True,
        errors="replace",
    )  # fmt: skip
    if done.returncode:
        raise Refused(f"`{' '.join(command)}` has failed: {' '.join(done.stderr.split())}")
    return done.stdout.strip()
