"""Fixtures for pytest: `ironkv_url`, `ironkv_server` and `ironkv_cluster`.

pytest loads this plugin in every test run on a machine where IronKV is installed, even for unrelated
projects. To keep that cheap, this module is not part of the package `ironkv.testing`, and only imports that
package when a test uses one of the fixtures. A `lazy import` would not do, because pytest reads every name of
a plugin.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

# The annotations that use these names are strings, because pytest before 8.4.2 evaluates annotations.
# ruff: noqa: UP037
if TYPE_CHECKING:
    from ironkv.testing import Cluster, Sections, Server


@pytest.fixture(scope="session")
def ironkv_settings() -> "Sections":
    """Return the settings of `ironkv_server` and `ironkv_cluster`: none, unless this is overridden."""
    return {}


@pytest.fixture(scope="session")
def ironkv_server(ironkv_settings: "Sections") -> "Iterator[Server]":
    """Run one IronKV server for all tests; with xdist, one per worker. It keeps data between tests."""
    from ironkv.testing import Server

    with Server(settings=ironkv_settings) as server:
        yield server


@pytest.fixture
def ironkv_url(ironkv_server: "Server") -> str:
    """Return the URL of `ironkv_server`, emptied for this test: `redis://127.0.0.1:PORT`."""
    ironkv_server.resume()  # an earlier test may have paused or killed it
    ironkv_server.start()
    ironkv_server.flush()
    return ironkv_server.url


@pytest.fixture
def ironkv_cluster(ironkv_settings: "Sections") -> "Iterator[Cluster]":
    """Run a new IronKV cluster of three nodes for this test."""
    from ironkv.testing import Cluster

    with Cluster(3, settings=ironkv_settings) as cluster:
        yield cluster
