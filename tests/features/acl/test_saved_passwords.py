"""ACL SAVE writes no file from which the next start would read other users."""

import pytest

from tests.support.users import APP, ask, started


@pytest.mark.parametrize("change", ["SETUSER app resetpass >fresh", "SETUSER app >more", "DELUSER app"])
def test_no_file_is_saved_that_a_variable_would_change(make_cluster, tmp_path, change):
    file = tmp_path / "users.acl"
    file.write_text(f"user {APP}\n")
    cluster = started(make_cluster, 1, aclfile=str(file))
    cluster.leader().server.settings.user_passwords = {"IRONKV_USER_PASSWORD_APP": "old"}
    assert ask(cluster, "ACL SAVE") == [b"OK"]
    saved = file.read_text()
    assert "IRONKV_USER_PASSWORD_APP" in ask(cluster, f"ACL {change}", "ACL SAVE")[-1]
    assert file.read_text() == saved
