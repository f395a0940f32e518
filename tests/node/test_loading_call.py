"""The addresses at which a node that is still loading calls the founders."""

from ironkv.node.loading_call import addresses_to_call
from ironkv.raft.configuration import Address, Configuration

OLD = {name: Address(f"old-{name}", 6379, 7379) for name in "abc"}
NEW = {name: Address(f"new-{name}", 6379, 7379) for name in "abc"}


def members(addresses):
    return Configuration(frozenset(addresses), addresses=tuple(sorted(addresses.items())))


def test_snapshot_from_before_a_relocation_leads_to_no_old_address():
    assert addresses_to_call("c", members(OLD), NEW, members(OLD)) == NEW


def test_log_knows_better_than_the_settings_where_another_node_has_moved():
    moved = {**OLD, "a": NEW["a"]}
    assert addresses_to_call("c", members(OLD), OLD, members(moved)) == moved
