"""Reference of the settings, from config/default.toml, which a test keeps equal to the code."""

import itertools
import os
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

from ironkv.config.settings import OF_CLUSTER
from tools.docs.markdown import code, escaped

DEFAULTS = Path(__file__).resolve().parents[2] / "config" / "default.toml"
HEAD = """\
# Settings

All settings with their defaults, by section of the settings file. [Configure](configure.md)
shows how to give a setting as a flag or in the environment, where `IRONKV_SERVER_PORT` sets `server.port`.
The same text is available as [a TOML file](../config/default.toml).

A setting [belongs to the cluster](configure.md#change-a-setting-while-a-node-runs) if its entry says so,
and otherwise to each node.

Sizes are bytes, or [text such as `"512mb"`](configure.md#how-values-and-files-are-read).
"""


def _link(page: re.Match[str]) -> str:
    return f"[guide]({os.path.relpath(page[0], 'docs')})"


def text() -> str:
    """Return the page."""
    parts = [HEAD.strip()]
    section = ""
    comment: list[str] = []
    for line in DEFAULTS.read_text().splitlines():
        if line.startswith("# maxmemory = "):  # an example: any value in the file would replace the default
            line = line.removeprefix("# ")
        if line.startswith("#"):
            comment.append(line[2:])
            continue
        if line.startswith("["):
            section = line.strip("[]")
            parts += [f"## {section}", *_paragraphs(comment)]
        elif line:
            key, _, default = line.partition(" = ")
            parts += [f"### `{section}.{key}`", *_paragraphs(comment)]
            if "Default:" not in "".join(comment):  # some defaults are computed
                parts.append(f"Default: `{default}`")
            if f"{section}.{key}" in OF_CLUSTER | {"server.previous_requirepass"}:
                parts.append("Belongs to the cluster.")
        comment = []
    return "\n\n".join(parts)


def _paragraphs(comment: list[str]) -> Iterator[str]:
    """Yield the paragraphs of a comment. Indented lines are a list or an example, and stay as they are."""
    for indented, group in itertools.groupby(filter(None, comment), lambda line: line.startswith(" ")):
        if indented:
            yield code(textwrap.dedent("\n".join(group)), "text")
            continue
        prose = re.sub(r"\b(?:docs|ironkv)/[\w/-]+\.md(?:#[\w-]+)?", _link, escaped(" ".join(group)))
        yield re.sub(
            r'(?<=\. )CONFIG SET ([a-z][\w.-]+(?: "[^"]+")?)$', r"At run time: `CONFIG SET \1`.", prose
        )
