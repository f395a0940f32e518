"""Screenshots of the console for the documentation: python -m tests.web.pictures writes docs/images."""

import json
import math
import random
import sys
import threading
import time
from pathlib import Path

from ironkv.admin.client.connection import Argument, Client, ErrorReply
from ironkv.state.slots import slot_of
from ironkv.testing import Cluster, ShardedCluster
from tests.web.chromium import Page

IMAGES = Path(__file__).resolve().parents[2] / "docs" / "images"
TOKEN = "pictures"
SETTINGS = {
    "http": {"enabled": True, "token": TOKEN},
    "cluster": {"name": "bookshop"},
    "raft": {"election_timeout_ms": 1_000},
    "snapshot": {"after_entries": 2_000},
}
BOOKS = (
    ("Middlemarch", "George Eliot", 1871), ("Persuasion", "Jane Austen", 1817),
    ("Moby-Dick", "Herman Melville", 1851), ("Buddenbrooks", "Thomas Mann", 1901),
    ("Frankenstein", "Mary Shelley", 1818), ("Les Misérables", "Victor Hugo", 1862),
)  # fmt: skip
BOOK_FIELDS = "title TEXT WEIGHT 2 author TEXT NOSTEM year NUMERIC SORTABLE price NUMERIC shelf TAG"


def stock(client: Client) -> None:
    """Write the keys of a web shop that do not change."""
    commands: list[list[Argument]] = [
        ["SET", "config:currency", "EUR"],
        [
            "SET",
            "config:shipping",
            json.dumps({"free_from": 29.0, "carriers": ["DHL", "UPS"], "express": True}),
        ],
        ["SET", "config:banner", "Winter sale", "EX", 259_200],
        ["XGROUP", "CREATE", "visits", "analytics", "0", "MKSTREAM"],
        ["PFADD", "visitors", *range(3_000)],
        ["FT.CREATE", "books", "PREFIX", 1, "book:", "SCHEMA", *BOOK_FIELDS.split()],
        ["FT.CREATE", "carts", "PREFIX", 1, "cart:", "SCHEMA", "coupon", "TAG"],
    ]
    for number, (title, author, year) in enumerate(BOOKS, 1):
        edition = json.dumps({"format": "paperback", "pages": 312 + 40 * number, "illustrated": False})
        fields: dict[str, Argument] = {
            "title": title, "author": author, "year": year, "price": f"{8 + number}.90", "currency": "EUR",
            "stock": 7 * number, "edition": edition, "rating": "4.6", "shelf": f"fiction/{author[0]}",
        }  # fmt: skip
        commands.append(["HSET", f"book:{number}", *(each for pair in fields.items() for each in pair)])
        commands.append(["SADD", f"genre:{('novel', 'classic')[number % 2]}", f"book:{number}"])
    client.pipeline(commands)


def shop(cluster: Cluster, stop: threading.Event) -> None:
    """Run a load that resembles that of a web shop."""
    pick = random.Random(7)
    while not stop.is_set():
        try:
            with cluster.wait_for_leader().connect() as client:
                client.call("CLIENT", "SETNAME", "storefront")
                while not stop.is_set():
                    _requests(client, pick)
                    time.sleep(0.08 + 0.03 * math.sin(time.time() / 7))
        except OSError, ErrorReply:
            time.sleep(0.1)


def _requests(client: Client, pick: random.Random) -> None:
    customer = int(pick.paretovariate(0.5)) % 500
    client.pipeline([["GET", f"session:{int(pick.paretovariate(0.9)) % 900}"] for _ in range(120)])
    client.pipeline(
        [
            ["SET", f"session:{int(pick.paretovariate(0.2)) % 900}", pick.randbytes(60).hex(), "EX", "1800"],
            ["HSET", f"cart:{customer}", f"item {pick.randrange(80)}", str(pick.randrange(9))],
            ["ZINCRBY", "bestsellers", "1", f"book:{int(pick.paretovariate(0.4)) % 3000}"],
            ["LPUSH", "orders", f"order {pick.randrange(10**6)} by customer {customer}"],
            ["XADD", "visits", "MAXLEN", "~", "500", "*", "page", f"/books/{customer}", "client", "web"],
        ]
    )
    if pick.random() < 0.01:
        client.call("ZRANGE", "bestsellers", 0, -1, "WITHSCORES")
        client.call("EVAL", "local n = 0 for i = 1, 2000000 do n = n + i end return n", 0)


def main() -> None:
    seconds = float(sys.argv[1]) if len(sys.argv) > 1 else 60
    stop = threading.Event()
    with Cluster(settings=SETTINGS) as cluster, Page() as page:
        with cluster.connect_to_leader() as client:
            stock(client)
        load = threading.Thread(target=shop, args=(cluster, stop))
        load.start()
        try:
            time.sleep(seconds)
            leader = cluster.wait_for_leader()
            origin = f"http://127.0.0.1:{cluster.followers(leader)[0].settings.http_port}"
            page.log_in(origin, TOKEN)
            time.sleep(3)
            leader.kill()
            time.sleep(seconds / 8)
            leader.start()
            time.sleep(seconds / 2)
            page.picture(IMAGES / "console-light.png")
            take(page, origin)
            take_indexes(cluster, page, origin)
        finally:
            stop.set()
            load.join()


def take(page: Page, origin: str) -> None:
    for name, address, size in (
        ("cluster", "/cluster", (1280, 740)),
        ("keys", "/keys#key=book:1", (1280, 720)),
        ("phone", "/keys#key=config:shipping", (390, 620)),
    ):
        page.emulate(*size, dark=name == "keys", phone=name == "phone")
        page.log_in(origin + address, TOKEN)
        time.sleep(3)
        page.picture(IMAGES / f"console-{name}.png")


def take_indexes(cluster: Cluster, page: Page, origin: str) -> None:
    """Take the picture of a query. It comes last, because its failed key is a warning on every tab."""
    cluster.write("HSET", "book:7", "title", "The Mystery of Edwin Drood", "year", "unfinished")
    page.emulate(1280, 800)
    page.log_in(f"{origin}/indexes#index=books&query=%40year:%5B1800%201820%5D", TOKEN)
    page.find("#results li")
    page.find("#index-failure", "book:7")
    page.picture(IMAGES / "console-indexes.png")


def take_shards() -> None:
    """Take the picture of three shards, while the third receives its slots."""
    with ShardedCluster(2, settings=SETTINGS) as cluster, Page() as page:
        for half, shard in enumerate(cluster.shards.values()):
            with shard.connect_to_leader() as client:
                for batch in range(200):
                    time.sleep(0.05)  # the nodes share one machine, and would report slow disks
                    keys = (b"book:%d:%d" % (batch, each) for each in range(500))
                    client.pipeline([["SET", key, "x"] for key in keys if slot_of(key) // 8192 == half])
        third = cluster.add_shard()
        page.emulate(1280, 740)
        page.log_in(f"http://127.0.0.1:{cluster.first.wait_for_leader().settings.http_port}/cluster", TOKEN)
        cluster.move("5461-8191,13654-16383", third, wait=False)
        page.find("#move-list", " keys")
        page.picture(IMAGES / "console-shards.png")


if __name__ == "__main__":
    main()
    take_shards()
