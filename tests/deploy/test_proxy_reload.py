"""`systemctl reload ironkv-proxy` under a real systemd, with the unit's sandbox."""

import os
import shutil
import sys
import sysconfig
import tempfile
from pathlib import Path

import pytest

import ironkv
from tests.guides.machines import machines

pytestmark = [pytest.mark.system, pytest.mark.nightly]

PACKAGE = Path(ironkv.__file__).parent
SET_UP = """
mkdir -p /opt/ironkv/bin /etc/ironkv /opt/shared
mount --bind {shared} /opt/shared  # PrivateTmp hides the original
printf '#!/bin/sh\\nPYTHONPATH=/opt/shared/lib exec {python} -m ironkv.cli "$@"\\n' > /opt/ironkv/bin/ironkv
chmod 755 /opt/ironkv/bin/ironkv
useradd --system ironkv-proxy
cp {shared}/ironkv-proxy.service /etc/systemd/system/
echo IRONKV_PROXY_OPTIONS=127.0.0.1:7000 > /etc/ironkv/proxy.env
systemd-run --setenv PYTHONPATH=/opt/shared/lib --working-directory /srv {python} -m ironkv --port 7000
systemctl start ironkv-proxy
"""
RELOADS = """
trap 'journalctl --no-pager | tail -40' ERR
ask() { printf '%s\\r\\n' "$1" >&3; read -r -t 60 reply <&3; test "$reply" = "$2"$'\\r'; }
main() { systemctl show --property=MainPID --value ironkv-proxy; }
exec 3<>/dev/tcp/127.0.0.1/6379
ask 'INCR n' :1
for number in 2 3; do
    old=$(main)
    echo IRONKV_PROXY_OPTIONS=--http-port 900$number 127.0.0.1:7000 > /etc/ironkv/proxy.env
    systemctl reload ironkv-proxy
    timeout 60 tail --pid $old -f /dev/null
    ask 'INCR n' :$number
    : <>/dev/tcp/127.0.0.1/900$number
done

old=$(main)
stored() { systemctl show --property=NFileDescriptorStore --value ironkv-proxy; }
before=$(stored)
no_leader='--port 6400 --failover-timeout 0.5 127.0.0.1:1'
for options in --no-such-option "$no_leader" '--bind 0.0.0.0 127.0.0.1:7000'; do
    echo IRONKV_PROXY_OPTIONS=$options > /etc/ironkv/proxy.env
    if systemctl reload ironkv-proxy; then false; fi
    test $(stored) = $before
done
journalctl -u ironkv-proxy | grep 'restart instead of replacing'
test $(main) = $old
ask 'INCR n' :4
test $(systemctl show --property=NRestarts --value ironkv-proxy) = 0

# systemd supervises the new main process.
echo IRONKV_PROXY_OPTIONS=127.0.0.1:7000 > /etc/ironkv/proxy.env
kill -9 $old
timeout 60 tail --pid $old -f /dev/null
exec 3<>/dev/tcp/127.0.0.1/6379
ask 'INCR n' :5

# It also lets a reloaded proxy stop in its own time.
systemctl reload ironkv-proxy
systemctl restart ironkv-proxy
if journalctl -u ironkv-proxy | grep -E 'not our child|with signal SIGKILL'; then false; fi
exec 3<>/dev/tcp/127.0.0.1/6379
ask 'INCR n' :6
"""


@pytest.mark.skipif(sys.base_prefix != "/usr", reason="the machine has only the Python of /usr")
def test_a_reload_keeps_a_connection_and_reads_the_options_again() -> None:
    with (
        tempfile.TemporaryDirectory(dir="/var/tmp") as folder,
        machines(Path(folder), ["app"], booted=["app"]) as running,
    ):
        shared = running.shared
        packages = Path(sysconfig.get_path("purelib"))
        is_same_disk = packages.stat().st_dev == shared.stat().st_dev
        shutil.copytree(
            packages, shared / "lib", ignore=shutil.ignore_patterns("ironkv"),
            copy_function=os.link if is_same_disk else shutil.copy,
        )  # fmt: skip
        shutil.copytree(PACKAGE, shared / "lib" / "ironkv")
        shutil.copy(PACKAGE.parent / "deploy" / "systemd" / "ironkv-proxy.service", shared)
        running.run("app", SET_UP.format(shared=shared, python=Path(sys.executable).resolve()))
        running.run("app", RELOADS)
