"""Location of the pages to which messages refer.

A message names a page by its path in the repository, such as `docs/repair.md#a-full-disk`. The wheel
installs the pages with the same paths below `share/ironkv` (pyproject.toml).
"""

import re
from pathlib import Path

from ironkv.version import PACKAGE


def installed_folder(package: Path = PACKAGE) -> Path | None:
    """Return the folder into which the wheel has installed `docs/` and `deploy/`; None in a checkout."""
    if (package.parent / "pyproject.toml").exists():
        return None
    # The package is in PREFIX/lib/python3.X/site-packages, but installers differ in the depth.
    candidates = (prefix / "share" / "ironkv" for prefix in package.parents)
    return next((folder for folder in candidates if folder.is_dir()), None)


def shared_file(name: str) -> Path:
    """Return the path of a file such as `deploy/systemd/ironkv@.service`, as installed or in a checkout."""
    return (installed_folder() or PACKAGE.parent) / name


def with_full_paths(message: str, package: Path = PACKAGE) -> str:
    """Return a message in which each page has its full path, if IronKV was installed from a wheel."""
    folder = installed_folder(package)
    if folder is None:
        return message
    return re.sub(
        r"(?<![\w/])(?:docs|ironkv/modules)/[\w/-]+\.md", lambda page: str(folder / page[0]), message
    )
