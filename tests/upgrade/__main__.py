"""Record the data directories of the previous version: `python -m tests.upgrade`. It needs Redis 8.8."""

from __future__ import annotations

import os
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from bench import history
from tests.modules.migration.source_server import PASSWORD, running_source
from tests.upgrade import PREVIOUS_COMMIT, RECORDING


def without_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = member.mtime = 0
    member.uname = member.gname = ""
    return member


def main() -> None:
    with tempfile.TemporaryDirectory() as folder, running_source(Path(folder) / "redis") as source:
        code = Path(folder) / "code"
        recorded = Path(folder) / "recorded"
        if not history.extract(PREVIOUS_COMMIT, code):
            sys.exit(f"this clone lacks the commit {PREVIOUS_COMMIT}")
        subprocess.run(
            [sys.executable, Path(__file__).with_name("record.py"), recorded, str(source.port), PASSWORD],
            env={**os.environ, "PYTHONPATH": str(code)},
            check=True,
        )
        with tarfile.open(RECORDING, "w:xz") as archive:
            for path in sorted(recorded.iterdir()):
                archive.add(path, path.name, filter=without_owner)
    print(f"{RECORDING.name}: {RECORDING.stat().st_size:,} bytes")


if __name__ == "__main__":
    main()
