"""Memory limit of a container, read from both versions of control groups."""

import resource
from pathlib import Path

import pytest

from ironkv.config import sources
from ironkv.system import cgroups

GIB = 1 << 30


@pytest.mark.parametrize(
    ("groups", "files", "limit"),
    [
        ("0::/\n", {"sys/fs/cgroup/memory.max": f"{GIB}\n"}, GIB),
        ("0::/\n", {"sys/fs/cgroup/memory.max": "max\n"}, None),
        (
            "0::/system.slice/ironkv.service\n",
            {
                "sys/fs/cgroup/system.slice/ironkv.service/memory.max": f"{2 * GIB}",
                "sys/fs/cgroup/system.slice/memory.max": f"{GIB}",
            },
            GIB,
        ),
        (
            "5:cpu,cpuacct:/docker/1234\n4:memory:/docker/1234\n0::/\n",  # the path is that of the host
            {"sys/fs/cgroup/memory/memory.limit_in_bytes": f"{GIB}\n"},
            GIB,
        ),
        ("4:memory:/\n", {"sys/fs/cgroup/memory/memory.limit_in_bytes": "9223372036854771712\n"}, None),
        (None, {}, None),
    ],
)
def test_smallest_limit_applies(
    tmp_path: Path, groups: str | None, files: dict[str, str], limit: int | None
) -> None:
    if groups is not None:
        files = {**files, "proc/self/cgroup": groups}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert cgroups.memory_limit(tmp_path) == limit


def test_maxmemory_is_half_of_the_machine_or_of_a_lower_limit_unless_configured(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (resource.RLIM_INFINITY,) * 2)
    monkeypatch.setattr(cgroups, "memory_limit", lambda: 4 * GIB)
    monkeypatch.setattr(cgroups, "machine_bytes", lambda: 16 * GIB)
    assert sources.load([], {}).limits.maxmemory == 2 * GIB - cgroups.PROCESS_BYTES
    assert sources.load([], {"IRONKV_LIMITS_MAXMEMORY": "0"}).limits.maxmemory == 0
    for limit in (64 * GIB, None):
        monkeypatch.setattr(cgroups, "memory_limit", lambda limit=limit: limit)
        assert sources.load([], {}).limits.maxmemory == 8 * GIB - cgroups.PROCESS_BYTES
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (2 * GIB, 2 * GIB))
    assert sources.load([], {}).limits.maxmemory == GIB - cgroups.PROCESS_BYTES
