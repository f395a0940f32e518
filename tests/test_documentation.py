"""The documents agree with the code: generated pages are current, and the files that are named exist."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv import __version__
from ironkv.modules import NAMES
from tests.deploy.chart import CHART_VERSION
from tools.docs import reference

pytestmark = pytest.mark.lint

ROOT = Path(__file__).resolve().parents[1]
PACKAGE = ROOT / "ironkv"
PACKAGES = "|".join(file.parent.name for file in PACKAGE.glob("*/__init__.py"))
"""Pattern for the name of a top-level package."""
DESIGNS = sorted(PACKAGE.glob("modules/*/DESIGN.md"))
PAGES = [*ROOT.glob("docs/*.md"), *ROOT.glob("design/*.md"), *PACKAGE.glob("modules/*/*.md")]
TESTING = (ROOT / "design" / "testing.md").read_text()


@pytest.mark.parametrize("page", reference.PAGES)
def test_generated_page_is_current(page: str) -> None:
    if (reference.REFERENCE / page).read_text() != reference.text_of(page):
        pytest.fail(f"docs/{page} is out of date: run tools/reference")


def shown_to_users(pattern: str) -> list[tuple[str, str]]:
    """Return each match in the documents, the package and the files for deployment, behind its path."""
    files = [*ROOT.glob("*.md"), *PACKAGE.rglob("*.py"), *PAGES]
    files += [path for part in ("config", "deploy") for path in (ROOT / part).rglob("*") if path.is_file()]
    return [
        (str(file.relative_to(ROOT)), found)
        for file in files
        for found in re.findall(pattern, file.read_text())
    ]


def test_named_documents_and_tools_exist() -> None:
    """Messages and comments name pages, too, where the build of the site cannot check them."""
    named = shown_to_users(r"(?<![\w/])((?:docs|design|ironkv)/[\w/-]+\.md|tools/\w+(?=`))")
    assert not [(file, name) for file, name in named if not (ROOT / name).exists()]


def anchors_of(page: Path) -> set[str]:
    prose = re.sub(r"(?ms)^ *```.*?^ *```", "", page.read_text())
    headings = re.findall(r"(?m)^#+ (.*)", prose)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_named_sections_exist() -> None:
    named = shown_to_users(r"(?<![\w/])(?:docs|design|ironkv)/[\w/-]+\.md#[\w-]+")
    places = [(file, *name.split("#")) for file, name in named]
    assert not [
        (file, page, anchor) for file, page, anchor in places if anchor not in anchors_of(ROOT / page)
    ]


def test_nothing_installs_the_bare_name() -> None:
    """Until IronKV is on PyPI, anyone may publish a package of that name. Remove this test afterwards."""
    installer = r"(?:pip[3x]? install|pipx run|uv tool (?:install|run)|uv add|uvx)"
    assert not shown_to_users(rf"""{installer}(?: [^\s`]+)*? ['"]?(?i:ironkv)(?![\w/-])""")


def test_examples_show_this_version() -> None:
    number = r"(\d+\.\d+\.\d+(?:rc\d+|-rc\.\d+)?)"
    packages = shown_to_users(rf"ironkv[ -]{number}")
    assert {version for _, version in packages} == {__version__}, packages
    images = shown_to_users(rf"(?:ironkv:|image\.tag=){number}")
    assert {version for _, version in images} == {CHART_VERSION}, images


def test_each_module_has_a_design() -> None:
    assert [path.parent.name for path in DESIGNS] == sorted(NAMES)


def test_named_tests_exist() -> None:
    named = set(re.findall(r"`(tests/[\w/]+\.py)(?:::(\w+))?`", TESTING))
    assert named
    for file, test in named:
        assert (ROOT / file).is_file(), file
        if test:
            assert re.search(
                rf"^def {test}\(|^async def {test}\(", (ROOT / file).read_text(), re.MULTILINE
            ), test


def quoted_names() -> Iterator[tuple[Path, str]]:
    """Yield each word in backticks in the package and the documents, with its file."""
    files = [file for file in ROOT.glob("*.md") if file.name != "CHANGELOG.md"]  # it names what is gone
    files += [*PAGES, *PACKAGE.rglob("*.py")]
    files += [file for part in ("bench", "tools") for file in (ROOT / part).rglob("*.py")]
    for file in files:
        yield from ((file, name) for name in re.findall(r"`([\w./:]+)`", file.read_text()))


def is_defined(dotted: str) -> bool:
    """Return whether a dotted name below the package is a module, or consists of words in one."""
    path = PACKAGE
    parts = dotted.split(".")
    while parts and (path / parts[0]).is_dir():
        path /= parts.pop(0)
    if not parts:
        return True
    module = path / f"{parts[0]}.py"
    if module.is_file():
        return {*parts[1:]} <= {*re.findall(r"\w+", module.read_text())}
    exported = rf"^(def |class |from .* )?{parts[0]}\b"
    return re.search(exported, (path / "__init__.py").read_text(), re.MULTILINE) is not None


def test_named_modules_exist() -> None:
    settings = (reference.REFERENCE / "settings.md").read_text()
    missing = [
        f"{file.relative_to(ROOT)}: {name}"
        for file, name in quoted_names()
        if re.fullmatch(rf"(ironkv\.)?({PACKAGES})(\.\w+)+", name)
        and not name.endswith((".py", ".tar", ".env", ".secret", ".secret.old"))
        and f"`{name}`" not in settings
        and not is_defined(name.removeprefix("ironkv."))
    ]
    assert not missing


def test_named_source_files_exist() -> None:
    missing = [
        f"{file.relative_to(ROOT)}: {name}"
        for file, name in quoted_names()
        if (found := re.fullmatch(rf"((?:ironkv|tests|bench|{PACKAGES})/[\w./]*)(::\w+)?", name))
        and not any((base / (found[1] + end)).exists() for base in (ROOT, PACKAGE) for end in ("", ".py"))
    ]
    assert not missing


def test_first_pages_do_not_lead_to_experimental_features() -> None:
    experimental = r"\]\([\w./-]*\b(?:shards|search)/README\.md"
    for page in (
        "README.md",
        *(f"docs/{name}.md" for name in ("index", "quick-start", "how-it-works", "comparison")),
    ):
        assert not re.findall(experimental, (ROOT / page).read_text()), page
