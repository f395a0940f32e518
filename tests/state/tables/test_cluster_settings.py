"""The sample of the cluster's settings, for `test_tables`. `tests/features/settings` has their use."""

from ironkv.state.tables.cluster_settings import DIFFERENT, ClusterSettings, SettingSource, SharedSetting


def sample() -> ClusterSettings:
    shared = {
        "limits.maxmemory": SharedSetting(SettingSource.COMMAND, b"1073741824", None),
        "limits.maxmemory_policy": SharedSetting(SettingSource.FILES, b"volatile-lru", b"volatile-lru"),
        "server.timeout": SharedSetting(SettingSource.NODES, None, DIFFERENT),
    }
    return ClusterSettings(shared, restore_id="0a", outvoted=(b"1" * 16,))
