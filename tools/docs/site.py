"""Input of the site generator: `python -m tools.docs.site FOLDER` collects the pages and the settings.

The Markdown files are written to be read in the repository, so their links may leave docs/. A site generator
sees one folder only. This program copies everything into one, and adjusts the links.
"""

import json
import os
import re
import shutil
import sys
import textwrap
import tomllib
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
TOP_PAGES = {
    "ARCHITECTURE.md": "design/architecture.md",
    "CONTRIBUTING.md": "design/contributing.md",
    "SECURITY.md": "security-policy.md",
    "CHANGELOG.md": "changelog.md",
}
"""Files at the top of the repository, and their paths in the site."""
MODULES = ROOT / "ironkv" / "modules"
DOWNLOADS = (ROOT / "config", ROOT / "deploy")
"""Folders with files that an operator needs. The site contains those that a page links to."""
NOT_SEARCHED = ("design/", "changelog.md")
"""Paths in the site that its search leaves out, because they would hide the pages for users."""
LINK = re.compile(r"```.*?```|\[((?:[^\[\]]|\[[^\[\]]*\])+)\]\((?!\w+:)([^)#\s]+)(#[^)\s]*)?\)", re.DOTALL)
"""A block of code, or a relative link with its text, path and anchor."""
LIST_ITEM = re.compile(r"^```(?s:.*?)^```|^((?:\d+\.|-) .*\n)((?:\n*  .*\n)+)", re.MULTILINE)
"""A block of code, or the first line of a list item and its indented lines."""

Navigation = list["str | dict[str, str | Navigation]"]


def pages() -> dict[Path, str]:
    """Return the path in the site of each file that the site is made of."""
    own = {path: path.relative_to(DOCS).as_posix() for path in sorted(DOCS.rglob("*")) if path.is_file()}
    own |= {path: f"{path.parent.name}.md" for path in MODULES.glob("*/README.md")}
    own |= {path: f"design/{path.name}" for path in ROOT.glob("design/*.md")}
    own |= {path: f"design/modules/{path.parent.name}.md" for path in MODULES.glob("*/DESIGN.md")}
    return own | {ROOT / name: page for name, page in TOP_PAGES.items()}


def copy_page(source: Path, paths: dict[Path, str], folder: Path) -> None:
    """Copy a page into the folder. A link to source code becomes plain text, because the site has none."""
    page = folder / paths[source]

    def adjust(link: re.Match[str]) -> str:
        text, path, anchor = link.groups("")
        if not path:
            return link[0]
        target = (source.parent / path).resolve()
        if not target.exists():
            raise SystemExit(f"{source.relative_to(ROOT)}: the link to {path} is broken")
        if target.is_dir():
            target = min(target.glob("*.md"), default=target)
        if target in paths:
            copy = folder / paths[target]
        elif target.is_file() and any(target.is_relative_to(part) for part in DOWNLOADS):
            copy = folder / "files" / target.relative_to(ROOT)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(target, copy)
        else:
            return text
        return f"[{text}]({os.path.relpath(copy, page.parent)}{anchor})"

    front_matter = "---\nsearch:\n  exclude: true\n---\n\n" if paths[source].startswith(NOT_SEARCHED) else ""
    page.write_text(front_matter + for_python_markdown(LINK.sub(adjust, source.read_text())))


def for_python_markdown(text: str) -> str:
    """Translate the two forms that Git hosts and the site's Markdown parser read differently."""

    def indent_by_four(item: re.Match[str]) -> str:
        if not item[1]:
            return item[0]
        end = "\n" if "\n\n" in item[0] else ""  # or the next item would continue the last paragraph
        return item[1] + textwrap.indent(textwrap.dedent(item[2]), "    ") + end

    def unescape_bars_in_code(row: re.Match[str]) -> str:
        return re.sub(r"`[^`]*`", lambda code: code[0].replace("\\|", "|"), row[0])

    return re.sub(r"(?m)^\|.*", unescape_bars_in_code, LIST_ITEM.sub(indent_by_four, text))


def listed(navigation: str | Navigation) -> Iterator[str]:
    """Yield all paths of a navigation."""
    if isinstance(navigation, str):
        yield navigation
        return
    for entry in navigation:
        for part in [entry] if isinstance(entry, str) else entry.values():
            yield from listed(part)


def expand(navigation: Navigation, unlisted: list[str]) -> Navigation:
    """Replace each folder of a navigation by its unlisted pages."""
    result: Navigation = []
    for entry in navigation:
        if isinstance(entry, dict):
            ((title, part),) = entry.items()
            result.append({title: part if isinstance(part, str) else expand(part, unlisted)})
        elif entry.endswith("/"):
            result += [page for page in unlisted if page.startswith(entry)]
        else:
            result.append(entry)
    return result


def collect(folder: Path) -> None:
    """Write the pages into `folder/pages`, and the settings into `folder/mkdocs.yml`."""
    paths = pages()
    shutil.rmtree(folder / "pages", ignore_errors=True)
    for source, path in paths.items():
        (folder / "pages" / path).parent.mkdir(parents=True, exist_ok=True)
        if source.suffix == ".md":
            copy_page(source, paths, folder / "pages")
        else:
            shutil.copyfile(source, folder / "pages" / path)

    settings = tomllib.loads((ROOT / "zensical.toml").read_text())["project"]
    texts = {path for path in paths.values() if path.endswith(".md")}
    navigation = expand(settings["nav"], sorted(texts - set(listed(settings["nav"]))))
    if wrong := texts ^ set(listed(navigation)):
        raise SystemExit(f"zensical.toml: the navigation and the pages differ in {', '.join(sorted(wrong))}")
    settings |= {"nav": navigation, "docs_dir": "pages", "site_dir": "html"}
    (folder / "mkdocs.yml").write_text(json.dumps(settings, indent=2))  # JSON is valid YAML


if __name__ == "__main__":
    collect(Path(sys.argv[1]))
