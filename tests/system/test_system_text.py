"""Text from the system, which is neither always UTF-8 nor the same in each time zone."""

import os
import subprocess
from pathlib import Path

import pytest

from ironkv.admin.local import processes
from ironkv.features.management import host_info
from ironkv.storage import disk_space
from ironkv.system import cgroups, process_info

LATIN_1 = b"B\xfccher"


@pytest.mark.parametrize(
    "name", [LATIN_1, b"a b", b"a\\b", b"a\rb", "a\u00a0b".encode(), "a\u2028b".encode()]
)
def test_mount_may_have_any_name(name: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    escaped = name.replace(b"\\", b"\\134").replace(b" ", b"\\040")
    table = tmp_path / "mounts"
    table.write_bytes(b"/dev/a / ext4 rw 0 0\n%s /mnt/%s nfs rw,%s 0 0\n" % (escaped, escaped, escaped))
    monkeypatch.setattr(disk_space, "MOUNTS", table)
    assert disk_space.filesystem(Path("/data")) == "ext4"
    found = disk_space.mount(Path("/mnt", os.fsdecode(name), "data"))
    assert found.kind == "nfs"
    assert found.options.encode().startswith(b"rw,")  # a node sends its facts as JSON


def test_cgroup_may_have_any_name(tmp_path: Path) -> None:
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/self/cgroup").write_bytes(b"0::/%s\n" % LATIN_1)
    assert cgroups.memory_limit(tmp_path) is None


def test_own_status_may_have_any_name(tmp_path: Path) -> None:
    (tmp_path / "status").write_bytes(b"Name:\t%s\nVmSwap:\t0 kB\n" % LATIN_1)
    assert "VmSwap" in host_info._read(tmp_path / "status")


@pytest.mark.system
@pytest.mark.parametrize("asks_ps", [False, True])
def test_process_is_recognized_under_any_name_and_time_zone(
    asks_ps: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if asks_ps:
        monkeypatch.setattr(processes, "IS_LINUX", False)
        monkeypatch.setattr(process_info, "IS_LINUX", False)
    program = tmp_path / os.fsdecode(LATIN_1)
    program.symlink_to("/bin/cat")
    with subprocess.Popen(
        ["cat"], executable=program, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as child:
        os.write(child.stdin.fileno(), b"x")
        assert child.stdout.read(1) == b"x"  # until the program runs, its command line may be empty
        monkeypatch.setenv("TZ", "AAA-9")
        process = processes.Process.seen(child.pid)
        monkeypatch.setenv("TZ", "BBB+5")
        assert process is not None
        assert process.is_alive()
        assert "cat" in process_info.command_line(child.pid)
