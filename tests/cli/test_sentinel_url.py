"""The URL by which `ironkv migrate` takes the Sentinels of a source."""

import argparse

import pytest

from ironkv.modules.migration.cli.sentinel_source import SentinelUrl, source_url


def test_parts() -> None:
    addresses = [("a", 26379), ("b", 5000), ("::1", 26379), ("::2", 7)]
    url = source_url("rediss+sentinel://me:p%40ss@a,b:5000,[::1],[::2]:7,a/orders")
    assert url == SentinelUrl(addresses, "orders", "me", "p@ss", tls=True)
    assert source_url("redis+sentinel://a/orders") == SentinelUrl(
        addresses[:1], "orders", "", None, tls=False
    )


@pytest.mark.parametrize("rest", ["a", "a/", "a,/m", "a:0/m", "a/m/0", "a/m%20n", "/m"])
def test_error_does_not_show_the_password(rest: str) -> None:
    with pytest.raises(argparse.ArgumentTypeError) as raised:
        source_url(f"redis+sentinel://:hunter2@{rest}")
    assert "hunter2" not in str(raised.value)
