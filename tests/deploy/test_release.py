"""tools/release: the files that it builds work without a checkout."""

import json
import os
import re
import sys
import sysconfig
import tomllib
import zipfile
from pathlib import Path

import pytest
import redis
import yaml

from ironkv import __version__
from tests.deploy.chart import CHART, CHART_VERSION, rendered
from tests.programs import ANY_REDIS
from tests.support.checkouts import COMMIT, ROOT, clean, committed_copy, run
from tests.support.ports import port_for_a_cluster
from tools.docs import recording

IMAGE = "registry.example/ironkv"
REPOSITORY = "https://git.example/team/ironkv"

pytestmark = pytest.mark.nightly


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the directory `dist` of a release of this checkout."""
    tree = tmp_path_factory.mktemp("release")
    committed_copy(tree)
    builder = tree.parent / "builder"  # in place of docker: tests/deploy/run_containers builds the image
    builder.write_text(f'#!/bin/sh\n[ "$1" = info ] || {{ test -f "$3" && echo "$@" >{tree}/built; }}\n')
    builder.chmod(0o755)
    environment = {**clean(), "BUILDER": str(builder), "REPOSITORY": REPOSITORY}
    run(tree / "tools" / "release", IMAGE, cwd=tree, environment=environment)
    return tree / "dist"


def test_version_has_one_source() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    assert "version" not in project["project"]
    assert project["tool"]["setuptools"]["dynamic"]["version"] == {"attr": "ironkv.__version__"}
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == CHART_VERSION, "deploy/helm/ironkv/Chart.yaml"


def test_release_has_all_files(release: Path) -> None:
    assert {path.name for path in release.iterdir()} == {
        f"ironkv-{__version__}-py3-none-any.whl",
        f"ironkv-{__version__}.tar.gz",
        f"helm-ironkv-{CHART_VERSION}.tgz",
        "constraints.txt",
    }
    built = (release.parent / "built").read_text().split()
    assert built[:2] == ["build", "-f"]
    image = f"{IMAGE}:{CHART_VERSION}"
    assert built[3:7] == ["-t", f"{image}-{commit_of(release)}", "-t", image]


def test_links_of_the_description_work_on_pypi(release: Path) -> None:
    (wheel,) = release.glob("*.whl")
    description = zipfile.Path(wheel, f"ironkv-{__version__}.dist-info/METADATA").read_text()
    targets = re.findall(r"\]\(([^)]+)\)", description)
    assert len(targets) == (ROOT / "README.md").read_text().count("](")
    for target in targets:
        kind = "raw" if target.endswith(".svg") else "blob"
        folder, path = target.split(f"/v{__version__}/")
        assert folder == f"{REPOSITORY}/{kind}"
        assert (ROOT / path.partition("#")[0]).is_file()


def test_chart_runs_the_image_of_the_release(release: Path) -> None:
    (chart,) = release.glob("helm-*.tgz")
    values = {"auth": {"existingSecret": "ironkv"}, "backup": {"enabled": True}}
    manifests = "".join(rendered(values, chart=chart).values())
    assert set(re.findall(r"\bimage: (\S+)", manifests)) == {f"{IMAGE}:{CHART_VERSION}"}


@pytest.mark.parametrize(
    ("version", "tags", "kind"),
    [("1.2.0rc3", ["1.2.0-rc.3"], "--prerelease"), ("1.2.0", ["1.2.0", "latest"], "--latest")],
)
def test_only_a_final_release_is_the_latest(version: str, tags: list[str], kind: str, tmp_path: Path) -> None:
    tree = tmp_path / "tree"
    committed_copy(tree)
    (tree / "ironkv" / "__init__.py").write_text(f'__version__ = "{version}"\n')
    (tree / "CHANGELOG.md").write_text("## 1.2.0 (2027-03-01)\nof 1.2.0\n## 1.2.0rc3\nof 1.2.0rc3\n")
    run(*COMMIT, "--all", cwd=tree)
    chart = tree / "dist" / f"helm-ironkv-{tags[0]}.tgz"
    chart.parent.mkdir()
    chart.touch()
    for name in ("docker", "helm", "gh"):
        notes = 'cat "${@: -1}"' if name == "gh" else ""
        (tmp_path / name).write_text(f'#!/bin/bash\necho {name} "$@"\n{notes}\n')
        (tmp_path / name).chmod(0o755)
    environment = {**clean(), "BUILDER": "docker", "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    said = run("tools/release", "--publish", IMAGE, cwd=tree, environment=environment)
    *pushes, announcement, notes = (line for line in said.splitlines() if not line.startswith("docker tag"))
    assert pushes == [
        *(f"docker push {IMAGE}:{tag}" for tag in (f"{tags[0]}-{commit_of(tree)}", *tags)),
        f"helm push {chart} oci://registry.example/charts",
    ]
    assert announcement.startswith(f"gh release create v{version} {chart} --verify-tag {kind} ")
    assert notes == f"of {version}"


def test_workflow_publishes_one_image_for_amd64_and_arm64(tmp_path: Path) -> None:
    tree = tmp_path / "tree"
    committed_copy(tree)
    (tree / "CHANGELOG.md").write_text(f"## {__version__}\nnotes\n")
    run(*COMMIT, "--all", cwd=tree)
    for name in ("docker", "helm", "gh"):
        (tmp_path / name).write_text(f'#!/bin/bash\necho {name} "$@"\n')
        (tmp_path / name).chmod(0o755)
    workflow = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())
    environment = {**clean(), "BUILDER": "docker", "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    environment["ARCHITECTURES"] = workflow["jobs"]["publish"]["env"]["ARCHITECTURES"]
    image = f"{IMAGE}:{CHART_VERSION}"
    amd64, arm64 = (f"{image}-{commit_of(tree)}-{each}" for each in ("amd64", "arm64"))
    built = run("tools/release", IMAGE, cwd=tree, environment=environment)
    assert re.findall(r"-t (\S+) --platform (\S+)", built) == [(amd64, "linux/amd64"), (arm64, "linux/arm64")]
    said = run("tools/release", "--publish", IMAGE, cwd=tree, environment=environment)
    assert said.startswith(f"docker push {amd64}\ndocker push {arm64}\n")
    assert f"docker manifest create {image} {amd64} {arm64}\ndocker manifest push {image}\n" in said


def commit_of(release: Path) -> str:
    return run("git", "rev-parse", "HEAD", cwd=release)[:7]


@pytest.mark.nightly
def test_wheel_that_pip_builds_in_a_checkout_has_the_commit(release: Path, tmp_path: Path) -> None:
    run(sys.executable, "-m", "pip", "wheel", "--no-deps", "--wheel-dir", tmp_path, ".", cwd=release.parent)
    (wheel,) = tmp_path.glob("*.whl")
    with zipfile.ZipFile(wheel) as archive:
        assert archive.read("ironkv/COMMIT").decode().startswith(commit_of(release))
    assert (release.parent / "ironkv" / "COMMIT").read_text() == "$Format:%H$\n"


@pytest.fixture(scope="module")
def installed(release: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the programs of a new environment with the packages of this one, and IronKV from the wheel."""
    tmp_path = tmp_path_factory.mktemp("installed")
    run(sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv", cwd=tmp_path)
    bin_ = tmp_path / "venv" / "bin"
    (packages,) = (tmp_path / "venv" / "lib").glob("python*/site-packages")
    (wheel,) = release.glob("*.whl")
    run(sys.executable, "-m", "pip", "--python", bin_ / "python", "install", "--no-deps", wheel, cwd=tmp_path)
    for each in Path(sysconfig.get_path("purelib")).iterdir():
        if "ironkv" not in each.name and not (packages / each.name).exists() and each.suffix != ".pth":
            (packages / each.name).symlink_to(each)
    return bin_


def test_programs_of_the_wheel_work_without_a_checkout(
    release: Path, installed: Path, tmp_path: Path
) -> None:
    scripts = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]
    assert {path.name for path in installed.glob("ironkv*")} == set(scripts)
    load = "[each.load() for each in entry_points(group='console_scripts') if each.name.startswith('ironkv')]"
    run(installed / "python", "-c", f"from importlib.metadata import entry_points\n{load}", cwd=tmp_path)
    for name in ("ironkv-server", "ironkv"):
        assert (
            run(installed / name, "--version", cwd=tmp_path) == f"ironkv {__version__}+{commit_of(release)}\n"
        )


def test_wheel_has_the_pages_units_and_rules(installed: Path, tmp_path: Path) -> None:
    folder = installed.parent / "share" / "ironkv"
    assert str(folder) in run(installed / "ironkv", "--help", cwd=tmp_path)
    for name in (
        "docs/repair.md",
        "deploy/systemd/ironkv@.service",
        "deploy/prometheus/prometheus.yml",
    ):
        assert (folder / name).read_text() == (ROOT / name).read_text()


def test_local_cluster_works_without_a_checkout(release: Path, installed: Path, tmp_path: Path) -> None:
    ironkv = installed / "ironkv"
    port = port_for_a_cluster()
    try:
        started = run(ironkv, "cluster", "start", "--dir", "demo", "--port", str(port), cwd=tmp_path)
        assert started.count("✅ RUNNING") == 4
        assert "(100 %)" in run(ironkv, "cluster", "test", "--dir", "demo", cwd=tmp_path)
        shown = json.loads(run(ironkv, "cluster", "status", "--dir", "demo", "--json", cwd=tmp_path))
        assert [node["port"] for node in shown["nodes"]] == [port, port + 2, port + 4]
        with redis.Redis.from_url(started.split()[-1]) as client:
            assert client.info()["ironkv_version"] == f"{__version__}+{commit_of(release)}"
    finally:
        run(ironkv, "cluster", "stop", "--dir", "demo", cwd=tmp_path)


def test_examples_of_the_readme_work_with_the_wheel(installed: Path, tmp_path: Path) -> None:
    readme = recording.prepare_checkout(tmp_path, port_for_a_cluster())
    (installed / "redis-cli").symlink_to(ANY_REDIS.require().program("cli"))
    recording.record(readme, tmp_path, installed)  # it checks that the client counts through the failover
    page = (ROOT / "docs/testing.md").read_text()
    example, *_ = re.findall(r"^```python\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    (tmp_path / "test_example.py").write_text(example)
    run(installed / "python", "-m", "pytest", "test_example.py", cwd=tmp_path)
