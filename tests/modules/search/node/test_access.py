"""FT.* names no keys, so a user needs access to every prefix of the index."""

import pytest

from tests.modules.search.node.requests import ALL, CREATE
from tests.support.virtual_cluster import Client, Cluster, Maker

DENIED = "NOPERM User does not have the required permissions to query the index"


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    made = make_cluster(3, on_follower_write="forward").boot()
    assert made.elect().client().ask(CREATE, "HSET d:1 t secret") == [b"OK", 1]
    return made


def user(cluster: Cluster, rules: str, *, on_follower: bool = False) -> Client:
    cluster.leader().client().send(f"ACL SETUSER u reset on nopass {rules}")
    cluster.advance(100)
    client = (cluster.followers()[0] if on_follower else cluster.leader()).client()
    assert client.ask("AUTH u any") == [b"OK"]
    return client


def test_a_query_needs_all_keys_of_the_prefix(cluster: Cluster) -> None:
    for rules in ("~d:*", "%R~d*", "%R~*", "~* -@all +@search +auth", "~x (+ft.search ~d:*)"):
        assert user(cluster, f"+@all {rules}").ask(ALL) == [[1, b"d:1"]], rules
    for rules in ("~d:1*", "~d:", "%W~*", "%W~d:*", "~x (+get ~*)"):
        assert user(cluster, f"+@all {rules}").ask(ALL) == [f"-{DENIED}"], rules
    admin = cluster.leader().client()
    assert b"d:*" in admin.ask("ACL LOG 1")[0][0]
    assert b"'d:*' key" in admin.ask(f"ACL DRYRUN u {ALL}")[0]


def test_categories_allow_the_same_commands_as_in_redis(cluster: Cluster) -> None:
    """A user who moves in from Redis must neither gain nor lose a command."""
    queries = {"FT.SEARCH i *", "FT.AGGREGATE i *", "FT.CURSOR READ i 1", "JSON.GET j"}
    writes = {"JSON.SET j $ 1"}
    dangerous = {"FT.TAGVALS i t", "FT.DROPINDEX i", "FT.DROP i"}
    only_in_search = {
        "FT.INFO i", "FT.CREATE x SCHEMA t TAG", "FT.ALTER i SCHEMA ADD x TAG", "FT.ALIASADD a i",
        "FT.ALIASUPDATE a i", "FT.ALIASDEL a", "FT.ALIASLIST i",
    }  # fmt: skip
    listing = {"FT._LIST"}
    options = {"FT.CONFIG GET *", "FT.CONFIG SET TIMEOUT 1"}
    lines = queries | writes | dangerous | only_in_search | listing | options
    admin = cluster.leader().client()
    for rules, expected in {
        "+@read": queries | {"FT.TAGVALS i t"},
        "+@write": writes | {"FT.DROPINDEX i", "FT.DROP i"},
        "+@read +@write -@dangerous": queries | writes,
        "+@all -@admin": lines - listing - options,
        "+@all -@slow": lines - listing - dangerous,
        "+@search +@json": lines,
    }.items():
        assert admin.ask(f"ACL SETUSER u reset on nopass ~* {rules}") == [b"OK"]
        allowed = {line for line in lines if admin.ask(f"ACL DRYRUN u {line}") == [b"OK"]}
        assert allowed == expected, rules


def test_no_command_reaches_a_forbidden_index(cluster: Cluster) -> None:
    client = user(cluster, "+@all ~own:*")
    cluster.leader().client().ask("FT.ALIASADD a i")
    assert client.ask("FT.CREATE mine PREFIX 1 own: SCHEMA t TAG") == [b"OK"]
    for line in (
        "FT.INFO i", "FT.SEARCH a *", "FT.ALTER i SCHEMA ADD x TAG", "FT.DROPINDEX i", "FT.ALIASADD b i",
        "FT.ALIASUPDATE a mine", "FT.ALIASDEL a", "FT.CREATE x SCHEMA t TAG",
        "FT.CREATE x PREFIX 2 own: d: SCHEMA t TAG",
    ):  # fmt: skip
        assert client.ask(line) == [f"-{DENIED}"], line
        assert DENIED in str(client.ask("MULTI", "SET own:a 1", line, "EXEC")[-1][1]), line


@pytest.mark.parametrize("on_follower", [False, True])
@pytest.mark.parametrize(
    ("deleting", "keeping"), [("FT.DROPINDEX x DD", "FT.DROPINDEX x"), ("ft.drop x", "ft.drop x keepdocs")]
)
def test_a_reader_cannot_delete_through_an_index_that_is_still_in_flight(
    cluster: Cluster, on_follower: bool, deleting: str, keeping: str
) -> None:
    client = user(cluster, "+@all %R~d:*", on_follower=on_follower)
    attack = "FT.CREATE x PREFIX 1 d: SCHEMA t TAG", deleting, keeping
    assert client.ask(*attack) == [b"OK", f"-{DENIED}", b"OK"]
    assert DENIED in str(client.ask("MULTI", *attack, "EXEC")[-1][1])
    assert client.ask("EXISTS d:1") == [1]
