"""The table of the users that the cluster has taken from the settings."""

import pytest

from ironkv.message_pack import pack, unpack
from ironkv.state.tables.registry import Tables
from ironkv.state.tables.settings_users import UNKNOWN_USERS, RemovedLine, SettingsUsers
from ironkv.state.tables.users import DEFAULT_USER, User


def sample() -> SettingsUsers:
    removed = RemovedLine(User(b"bob"), None), RemovedLine(User(b"eve"), User(b"eve", enabled=True))
    return SettingsUsers((User(b"ada"), DEFAULT_USER), (b"0" * 64,), "0a", (b"1" * 16,), removed)


@pytest.mark.parametrize("contents", [UNKNOWN_USERS, SettingsUsers((), ())])
def test_snapshot_tells_unknown_from_empty(contents: SettingsUsers) -> None:
    fields = unpack(pack(Tables.settings_users.to_fields(contents)))
    assert Tables.settings_users.from_fields(fields) == contents
