"""What an edit of the settings does to a user that commands have changed, too."""

import pytest

from ironkv.state.commands.acl.rules import changed
from ironkv.state.commands.acl.user_edits import adopt, is_adopted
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
        ("+@all -del", "-@all +get +set", "+@all -set", "+get -set"),
        ("+@all -del", "-set", "+@all", "+@all -set"),
        ("+get", "-set", "+get +set", "+get +set"),
    ],
)
def test_edit_changes_only_what_was_edited(before: str, command: str, after: str, expected: str) -> None:
    wanted = SettingsUsers((user(after), DEFAULT_USER), ())
    current = {b"app": user(f"{before} {command}")}
    users, adopted = adopt(current, SettingsUsers((user(before), DEFAULT_USER)), wanted)
    assert users[b"app"] == user(expected)
    assert is_adopted(users, adopted, wanted)
