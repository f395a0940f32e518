"""Majorities, and how the votes of recovering nodes count."""

import pytest

from ironkv.raft.voters import Voters, majority, majority_index


@pytest.mark.parametrize(("voters", "needed"), [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3), (7, 4)])
def test_majority_is_more_than_half(voters: int, needed: int) -> None:
    assert majority(voters) == needed


@pytest.mark.parametrize(
    ("acked", "index"),
    [([7], 7), ([9, 3], 3), ([9, 3, 7], 7), ([1, 2, 3, 4], 2), ([5, 5, 1, 1, 1], 1), ([5, 5, 5, 0, 0], 5)],
)
def test_majority_index_is_reached_by_a_majority(acked: list[int], index: int) -> None:
    assert majority_index(acked) == index
    assert sum(each >= index for each in acked) >= majority(len(acked))


def test_two_of_three_votes_win() -> None:
    voters = Voters(frozenset({"a", "b", "c"}), "b")
    assert voters.others == ("a", "c")
    assert not voters.won({"b": False})
    assert voters.won({"b": False, "c": False})


def test_a_recovering_voter_elects_only_together_with_another() -> None:
    two = Voters(frozenset("ab"), "a")
    one = Voters(frozenset("ab"), "a", frozenset("b"))
    assert two.won({"a": False, "b": True})
    assert two.won({"a": True, "b": False})
    assert not two.won({"a": True, "b": True})
    assert one.won({"a": False, "b": False})
    assert not one.won({"a": False, "b": True}), "it forms a half alone"
    assert not Voters(frozenset("b"), "a", frozenset("ab")).won({"a": False, "b": True})


def test_replies_of_a_recovering_voter_need_other_voters() -> None:
    forgot = {"a": False, "b": True}
    assert Voters(frozenset("ab"), "a").may_count("b", forgot)
    assert Voters(frozenset("b"), "a", frozenset("ab")).may_count("b", forgot)
    assert not Voters(frozenset("ab"), "a", frozenset("b")).may_count("b", forgot), (
        "it may have decided alone"
    )
    assert not Voters(frozenset("b"), "a").may_count("b", forgot)
    assert not Voters(frozenset("abc"), "a").may_count("b", {**forgot, "c": True}), "one of three remembers"
    assert Voters(frozenset("abcde"), "a").may_count("b", {**forgot, "c": True, "d": False, "e": False})


def test_a_majority_of_voters_that_are_not_recovering_elects() -> None:
    voters = Voters(frozenset({"a", "b", "c"}), "b")
    assert not voters.won({"b": False, "c": True})
    assert not voters.won({"b": True, "c": False})
    assert not voters.won({"b": True, "c": True, "a": True})
    assert voters.all_in({"b": True, "c": True, "a": True})
    assert not voters.all_in({"b": True, "c": True})
    five = Voters(frozenset("abcde"), "a")
    assert not five.won({"a": True, "b": False, "c": False, "d": False}), "the candidate forgets, too"
    assert not five.won({"b": False, "c": False, "d": False}), "our own vote is not on disk"
    assert five.won({"a": False, "b": True, "c": False, "d": False})
    assert not Voters(frozenset("a"), "a").won({"a": True}), "nobody remembers what it promised"
    assert not Voters(frozenset("a"), "b").won({"b": False, "a": True}), "nor does anybody who has a vote"
    assert Voters(frozenset("a"), "b").won({"b": False, "a": False})
    assert voters.quorum_value(9, {"a": 3, "c": 7}.__getitem__) == 7


def test_a_joint_configuration_needs_both_majorities() -> None:
    voters = Voters(frozenset({"a", "d", "e"}), "a", frozenset({"a", "b", "c"}))
    assert voters.others == ("b", "c", "d", "e")
    assert not voters.won({"a": False, "b": False, "c": False})
    assert not voters.won({"a": False, "d": False, "e": False})
    assert voters.won({"a": False, "b": False, "d": False})
    assert not voters.won({"a": False, "b": False, "d": True}), (
        "a fresh one is no part of a majority of three"
    )
    assert not voters.won(dict.fromkeys("abcde", True))
    assert voters.quorum_value(9, {"b": 3, "c": 0, "d": 7, "e": 8}.__getitem__) == 3


def test_a_node_without_a_vote_does_not_count_itself() -> None:
    voters = Voters(frozenset({"b", "c"}), "a")
    assert voters.quorum_value(9, {"b": 3, "c": 7}.__getitem__) == 3
    assert not voters.won({"a": False, "b": False})
    assert voters.won({"a": False, "b": False, "c": False})
    assert not Voters(frozenset(), "a").won({"a": False}), "nobody has a vote"


def test_a_node_does_not_count_itself_in_the_set_that_it_has_left() -> None:
    voters = Voters(frozenset({"b", "c", "d"}), "a", outgoing=frozenset({"a", "b", "c"}))
    assert voters.quorum_value(9, {"b": 7, "c": 3, "d": 3}.__getitem__) == 3
    voters = Voters(frozenset({"b", "c"}), "a", outgoing=frozenset({"a", "b", "c"}))
    assert voters.quorum_value(9, {"b": 7, "c": 3}.__getitem__) == 3
