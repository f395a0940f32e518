"""Requests and replies that the tests of indexes share."""

from typing import Any

from tests.support.virtual_cluster import Client

CREATE = "FT.CREATE i PREFIX 1 d: SCHEMA t TAG n NUMERIC"
ALL = "FT.SEARCH i * NOCONTENT"
RED = "FT.SEARCH i @t:{red} NOCONTENT"
COUNT = "FT.SEARCH i * LIMIT 0 0"


def further_indexes(count: int) -> list[str]:
    """Return the commands that create more indexes with the prefix of `CREATE`."""
    return [f"FT.CREATE further{number} PREFIX 1 d: SCHEMA t TAG" for number in range(count)]


def fill(client: Client, count: int) -> None:
    """Write so many red documents."""
    assert client.ask(*(f"HSET d:{number} t red n {number}" for number in range(count))) == [2] * count


def pairs(flat: list[Any]) -> dict[bytes, Any]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def info(client: Client) -> dict[str, str]:
    """Return the fields of INFO search."""
    (text,) = client.ask("INFO search")
    return dict(line.split(":", 1) for line in text.decode().splitlines()[1:])
