"""What an edit of the settings does to a user that commands have changed, too."""

import random

import pytest

from ironkv.state.commands import registry  # noqa: F401  (fills the command table)
from ironkv.state.commands.acl.permissions import Rules
from ironkv.state.commands.acl.rules import changed
from ironkv.state.commands.acl.user_edits import adopt, is_adopted
from ironkv.state.commands.table import find
from ironkv.state.tables.feature_level import LEVEL
from ironkv.state.tables.settings_users import SettingsUsers
from ironkv.state.tables.users import DEFAULT_USER, User


def user(rules: str) -> User:
    return changed(User(b"app"), rules.encode().split(), LEVEL)


@pytest.mark.parametrize(
    ("before", "command", "after", "expected"),
    [
        (">a +@all", "resetpass >b", ">a +@all -del", ">b +@all -del"),
        (">a +@all", "-del", ">b +@all", ">b +@all -del"),
        ("on >a", "off", "on >b", "off >b"),
        ("on >a", ">b", "off >a", "off >a >b"),
        (">a", "resetpass >b", ">c", ">c"),
        (">a", ">b", ">c", ">c"),
        (">a", "resetpass >b", ">a >c", ">b >c"),
        (">a >b", "resetpass >c", ">b", ">c"),
        (">a >b", "<b", ">b", ">b"),
        (">a >b", "resetpass", ">b", ""),
        (">a", "nopass", ">b", ">b"),
        ("nopass", ">a", ">b", ">b"),
        (">a", "", "", ""),
        ("~a ~b +get", "resetkeys ~a", "~a ~b +set", "~a +set"),
        ("~a ~b ~c", "resetkeys ~a ~c", "~a ~b", "~a"),
        ("~a ~b", "allkeys", "~a", "~a"),
        ("~a", "~b", "~a ~c", "~a ~b ~c"),
        ("&* ~a", "resetchannels &x", "&* ~b", "&x ~b"),
        ("(+get)", "(+set)", "", ""),
        ("+@all", "-del", "+@all -set", "+@all -del -set"),
        ("+@all", "-del", "+@write", "+@write -del"),
        ("+get +set", "+@all", "+get", "+get"),
        ("+get +set +del", "-set", "+get +set", "+get -set"),
        ("+@all -del", "-@all +get +set", "+@all -set", "+get -set +del"),
        ("+@all -del", "-set", "+@all", "+@all -set"),
        ("+get", "-set", "+get +set", "+get +set"),
        ("+@all -@admin", "+@all -@dangerous +info", "+@all -@dangerous +info", "+@all -@dangerous +info"),
        ("+@all -@admin", "-@dangerous +info", "+@all -@dangerous +info", "+@all -@dangerous +info"),
        ("+@all -get", "-@dangerous", "+@all -set", "+@all -set -@dangerous"),
    ],
)
def test_edit_changes_only_what_was_edited(before: str, command: str, after: str, expected: str) -> None:
    wanted = SettingsUsers((user(after), DEFAULT_USER), ())
    current = {b"app": user(f"{before} {command}")}
    users, adopted = adopt(current, SettingsUsers((user(before), DEFAULT_USER)), wanted)
    assert users[b"app"] == user(expected)
    assert is_adopted(users, adopted, wanted)


NAMES = "@all @admin @dangerous @read @write @string get set del info config config|get config|set select"
REQUESTS = [
    *("GET k", "SET k v", "DEL k", "MGET k", "LPUSH k v", "INFO", "FLUSHALL", "SAVE", "SELECT 0", "SELECT 1"),
    *("CONFIG GET x", "CONFIG SET x y", "CONFIG REWRITE", "IRONKV CONFIG x y"),
]


def rights(of: User) -> set[str]:
    rules = Rules(of.root)
    return {each for each in REQUESTS if rules.allows(find(args := each.encode().split()), args)}


@pytest.mark.parametrize("count", [12, pytest.param(500, marks=pytest.mark.slow)])
def test_random_rules_for_commands(count: int) -> None:
    chance = random.Random(count)
    words = [*(sign + name for sign in "+-" for name in NAMES.split()), "+select|0"]
    for _ in range(count):
        before = chance.choices(words, k=chance.randint(0, 4))
        command = chance.choices(words, k=chance.randint(1, 3))
        after = [word for word in before if chance.random() < 0.7]
        for word in chance.choices([*words, *command * 5], k=chance.randint(0, 3)):
            after.insert(chance.randint(0, len(after)), word)
        old, new, live = (user(" ".join(each)) for each in (before, after, before + command))
        users, _ = adopt(
            {b"app": live}, SettingsUsers((old, DEFAULT_USER)), SettingsUsers((new, DEFAULT_USER))
        )
        had, wanted, has, result = map(rights, (old, new, live, users[b"app"]))
        story = before, command, after, users[b"app"].root.command_words()
        assert wanted - had <= result, story
        assert result.isdisjoint(had - wanted), story
        assert wanted & has <= result <= wanted | has, story
        if new.root.commands[: len(old.root.commands)] != old.root.commands:  # appended rules may grant again
            assert result & (had - has) <= ({"SELECT 0"} if "SELECT 1" in wanted - had else set()), story
        assert user(b" ".join(users[b"app"].root.command_words()).decode()) == users[b"app"], story
