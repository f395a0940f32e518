"""Limit on open files: follows the number of clients, up to the hard limit of the system."""

import resource

import pytest

from ironkv.cli.proxy import clients_allowed
from ironkv.system.open_files import (
    CLIENT_PORT_LEAVES,
    OWN_FILES,
    PERMANENT_FILES,
    descriptor_ceiling,
    raise_open_files_limit,
)


@pytest.fixture
def limits(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Return the simulated limits: [soft, hard]."""
    found = [1024, 4096]

    def change(_: int, wanted: tuple[int, int]) -> None:
        found[:] = wanted

    monkeypatch.setattr(resource, "getrlimit", lambda _: tuple(found))
    monkeypatch.setattr(resource, "setrlimit", change)
    return found


@pytest.mark.parametrize(
    ("wanted", "allowed", "soft"),
    [
        (100, 100, 1024),
        (1024 - OWN_FILES, 1024 - OWN_FILES, 1024),
        (2000, 2000, 2000 + OWN_FILES),
        (10_000, 4096 - OWN_FILES, 4096),
    ],
)
def test_soft_limit_is_raised_up_to_the_hard_limit(
    limits: list[int], wanted: int, allowed: int, soft: int
) -> None:
    assert raise_open_files_limit(wanted) == allowed
    assert limits == [soft, 4096]


def test_unlimited_hard_limit_allows_any_number_of_clients(limits: list[int]) -> None:
    limits[1] = resource.RLIM_INFINITY
    assert raise_open_files_limit(1_000_000) == 1_000_000
    limits[0] = resource.RLIM_INFINITY
    assert raise_open_files_limit(1_000_000) == 1_000_000


def test_a_system_may_refuse_its_own_hard_limit(limits: list[int], monkeypatch: pytest.MonkeyPatch) -> None:
    def change(_: int, wanted: tuple[int, int]) -> None:
        if wanted[0] > 2048:
            raise ValueError("current limit exceeds maximum limit")
        limits[:] = wanted

    monkeypatch.setattr(resource, "setrlimit", change)
    assert raise_open_files_limit(10_000) == 2048 - OWN_FILES


@pytest.mark.parametrize(("limit", "allowed"), [(128, 16), (256, 96), (300, 124), (512, 256)])
def test_client_port_has_descriptors_for_all_allowed_clients(
    limits: list[int], limit: int, allowed: int
) -> None:
    limits[:] = limit, limit
    assert raise_open_files_limit(10_000) == allowed
    assert allowed + PERMANENT_FILES == descriptor_ceiling(CLIENT_PORT_LEAVES)


def test_a_proxy_has_files_for_the_links_to_many_shards(limits: list[int]) -> None:
    files_of_subscriber = 1 + 2 * 4  # with four shards
    assert clients_allowed(200) == 200
    assert limits[0] >= 200 * files_of_subscriber + OWN_FILES
