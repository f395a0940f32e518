"""Record the data of a version before its release: `python -m tests.stability.record`. It needs Redis 8.8.

The package's docstring says what the recordings contain.
"""

import argparse
import sys
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from bench import history
from tests.stability import RECORDINGS, record_contents, record_forms, record_logs
from tests.stability.record_logs import Version


def without_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = member.mtime = 0
    member.uname = member.gname = ""
    return member


@contextmanager
def recording(name: str) -> Iterator[tuple[Path, Path]]:
    """Yield a folder for temporary files, and a folder whose content then becomes the recording."""
    file = RECORDINGS / f"{name}.tar.xz"
    if file.exists():
        sys.exit(f"{file} exists. Delete it first, but only if that version is not released yet")
    with TemporaryDirectory() as scratch, TemporaryDirectory() as target:
        yield Path(scratch), Path(target)
        with tarfile.open(file, "w:xz", preset=9) as packed:
            for path in sorted(Path(target).iterdir()):
                packed.add(path, path.name, filter=without_owner)
    print(f"{file.name}: {file.stat().st_size:,} bytes")


def extracted(commit: str, parent: str) -> Version:
    if not history.extract(commit, Path(parent, commit)):
        sys.exit(f"this clone lacks the commit {commit}")
    return Version(Path(parent, commit))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit", nargs="?", help="record only logs and forms, with the code of this commit")
    parser.add_argument("--after", metavar="COMMIT", help="the version before that commit, for a held level")
    parser.add_argument("--forms", action="store_true", help="record only the forms")
    options = parser.parse_args()
    with TemporaryDirectory() as code:
        if options.commit:
            version = extracted(options.commit, code)
            earlier = extracted(options.after, code) if options.after else None
        else:
            version = Version(history.ROOT)
            earlier = extracted(history.PREVIOUS_COMMIT, code)
        with recording(f"forms-{version.name}") as (_, target):
            record_forms.record(version, target)
        if options.forms:
            return
        if not options.commit:
            with recording(f"contents-{version.name}") as folders:
                record_contents.record(*folders)
        with recording(f"logs-{version.name}") as folders:
            record_logs.record(version, earlier, *folders)


if __name__ == "__main__":
    main()
