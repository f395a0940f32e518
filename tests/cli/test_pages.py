"""Messages lead to the pages that the wheel has installed."""

from pathlib import Path

from ironkv.cli.pages import with_full_paths

MESSAGE = "see docs/repair.md#a-full-disk (https://redis.io/docs/a.md)"


def test_installed_pages_get_their_full_path(tmp_path: Path) -> None:
    (tmp_path / "share" / "ironkv").mkdir(parents=True)
    package = tmp_path / "lib" / "python3.11" / "site-packages" / "ironkv"
    assert with_full_paths(MESSAGE, package) == (
        f"see {tmp_path}/share/ironkv/docs/repair.md#a-full-disk (https://redis.io/docs/a.md)"
    )


def test_checkout_keeps_the_paths_of_the_repository() -> None:
    assert with_full_paths(MESSAGE) == MESSAGE
