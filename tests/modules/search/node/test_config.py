"""FT.CONFIG, and the settings that queries obey."""

import pytest

from tests.modules.search.node.requests import ALL, CREATE, fill
from tests.support.virtual_cluster import Client, VirtualNode


@pytest.fixture
def client(node: VirtualNode) -> Client:
    made = node.client()
    made.ask(CREATE)
    fill(made, 3)
    return made


def test_options_are_the_settings_of_config(client: Client) -> None:
    assert client.ask("FT.CONFIG SET timeout 100", "CONFIG SET search-default-dialect 2") == [b"OK"] * 2
    assert client.ask("CONFIG GET search-timeout") == [[b"search-timeout", b"100"]]
    assert client.ask("FT.CONFIG GET default_dialect") == [[[b"DEFAULT_DIALECT", b"2"]]]
    assert client.ask("FT.CONFIG GET nothing") == [[]]
    assert client.ask("HELLO 3", "FT.CONFIG GET *")[1] == {
        b"CURSOR_MAX_IDLE": b"300000",
        b"DEFAULT_DIALECT": b"2",
        b"DEFAULT_SCORER": b"BM25STD",
        b"MAXAGGREGATERESULTS": b"unlimited",
        b"MAXSEARCHRESULTS": b"1000000",
        b"MINPREFIX": b"2",
        b"MINSTEMLEN": b"4",
        b"TIMEOUT": b"100",
    }


def test_an_option_is_obeyed_or_has_no_effect_or_is_refused(client: Client) -> None:
    for option, reply in {
        "WORKERS 4": "OK",
        "ON_TIMEOUT FAIL": "OK",
        "MINPREFIX 2": "OK",
        "MINPREFIX 1": "not supported; a prefix query always needs at least 2 bytes",
        "DEFAULT_DIALECT 5": "must be between 1 and 4",
        "MAXSEARCHRESULTS many": "couldn't be parsed into an integer",
        "ERROR_RATE 0.01": "Invalid option",
        "MAXMEMORY 1": "Invalid option",
    }.items():
        assert reply in str(client.ask(f"FT.CONFIG SET {option}")[0]), option


def test_limits_of_results(client: Client) -> None:
    assert client.ask(f"{ALL} LIMIT 0 1000001", f"{ALL} LIMIT 1000001 1") == [
        "-LIMIT exceeds maximum of 1000000",
        "-OFFSET exceeds maximum of 1000000",
    ]
    client.ask("FT.CONFIG SET MAXSEARCHRESULTS -1")
    for order in ("", "SORTBY n", "SORTBY t"):
        assert client.ask(f"{ALL} {order} LIMIT 2 {1 << 31}") == [[3, b"d:2"]]
    client.ask("FT.CONFIG SET MAXSEARCHRESULTS 2", "FT.CONFIG SET MAXAGGREGATERESULTS 1")
    assert client.ask(ALL, f"{ALL} LIMIT 1 2") == [[3, b"d:0", b"d:1"], [3, b"d:1"]]
    assert client.ask("FT.AGGREGATE i * LIMIT 0 2") == ["-LIMIT exceeds maximum of 1"]
    assert client.ask("FT.DROP i", "DBSIZE") == [b"OK", 0]


@pytest.mark.parametrize("command", ["FT.SEARCH", "FT.AGGREGATE"])
def test_default_dialect(client: Client, command: str) -> None:
    query = f"{command} i @unknown:{{x}}"
    assert client.ask(query, "FT.CONFIG SET DEFAULT_DIALECT 2", f"{query} DIALECT 1") == [[0], b"OK", [0]]
    assert "Unknown field" in client.ask(query)[0]
