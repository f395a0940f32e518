"""The one build step that pyproject.toml cannot express: wheels and source packages record their commit."""

import sys
from pathlib import Path

from setuptools import setup
from setuptools.command.build_py import build_py
from setuptools.command.sdist import sdist

sys.path.insert(0, str(Path(__file__).resolve().parent))

from ironkv.version import PACKAGE, find_commit


def record_commit(tree: str) -> None:
    """Write the commit into the copy of the package below `tree`."""
    file = Path(tree, "ironkv", "COMMIT")
    file.unlink(missing_ok=True)  # sdist makes hard links to the originals
    file.write_text(f"{find_commit(PACKAGE)}\n")


class BuildPackage(build_py):
    def run(self) -> None:
        super().run()
        if not self.editable_mode:
            record_commit(self.build_lib)


class BuildSource(sdist):
    def make_release_tree(self, base_dir: str, files: list[str]) -> None:
        super().make_release_tree(base_dir, files)
        record_commit(base_dir)


setup(cmdclass={"build_py": BuildPackage, "sdist": BuildSource})
