"""Works out what the nodes' files do to the cluster's settings, after an edit, an upgrade or a restore.

The rules are those for users (`acl.user_edits`), for each setting by itself. The cluster remembers the value
that it last took from the files. Once a majority of the voters has another one, that is an edit, and replaces
the value in effect, even one from CONFIG SET. Files that are unchanged undo nothing:

    files    CONFIG SET    in effect
    1gb                    1gb
    1gb      4gb           4gb, also after a restart
    2gb                    2gb, once a majority has restarted

A value in the files can also become that of a majority without any edit, when `ironkv recover` or a change of
members leaves only the nodes that have it. So it replaces the value in effect only if one of these nodes got
it after the setting's last change (`_is_outdated`).
"""

from collections import Counter
from collections.abc import Collection, Mapping, Set
from dataclasses import dataclass, field, replace
from hashlib import sha256
from typing import Final, NamedTuple

from ironkv.config.cluster_values import MAXMEMORY, PASSWORD, PROTECTED_MODE, Values
from ironkv.raft.voters import majority
from ironkv.state.tables.cluster_settings import DIFFERENT, ClusterSettings, SettingSource, SharedSetting

OUTVOTED_MAX: Final = 256
OF_ACCESS: Final = (PASSWORD, PROTECTED_MODE)
"""Settings that a restore never takes from the backup, because the backup's values could open the copy."""
POLICIES: Final = ("limits.maxmemory_policy", "limits.maxmemory_policy_by_db")
OF_EVICTION: Final = (MAXMEMORY, *POLICIES)
"""Settings under which the data of a backup has grown. A former value could evict the restored keys."""
DEFAULT: Final = SharedSetting(SettingSource.FILES, None, None)
"""Entry with which all nodes use a setting's default, whatever their own files say."""


@dataclass(frozen=True, slots=True)
class NodeValues:
    """What one node has of its own."""

    of_files: Values
    """The values that its files name."""
    changed: Values = field(default_factory=dict)
    """The values that CONFIG SET has given to this node alone, below the level `CLUSTER_SETTINGS`."""
    restore_id: str = ""
    had: Collection[bytes] = ()
    """Digests that record with which of the cluster's values this node has run (`digests_had`)."""

    def own(self, key: str) -> bytes | None:
        """Return the value that the node uses unless the cluster has one."""
        return self.changed.get(key, self.of_files.get(key))


class Adoption(NamedTuple):
    settings: ClusterSettings
    edited: tuple[str, ...] = ()
    """The settings whose value is now that of the files, whatever CONFIG SET has said before."""


def adopt(
    before: ClusterSettings, nodes: Mapping[str, NodeValues], voters: Set[str], members: Set[str]
) -> Adoption:
    """Return the cluster's settings once it has adopted the values of these members."""
    count = _Count(nodes, voters)
    if len(count.voting) < count.needed:
        return Adoption(before)
    # A node that has joined since a restore does not know the restore's id.
    restore_id = max(node.restore_id for node in nodes.values()) or before.restore_id
    has_all = members <= nodes.keys()
    named = {key for node in nodes.values() for key in (*node.of_files, *node.changed)}
    if before.is_upgraded:
        adoption = Adoption(_after_upgrade(before, count, named) if has_all else before)
    elif restore_id != before.restore_id:
        adoption = _after_restore(before, count, named)
    else:
        adoption = _after_edits(before, count, named)
    after = _with_equal_values(adoption.settings, nodes.values()) if has_all else adoption.settings
    return Adoption(replace(after, restore_id=restore_id), adoption.edited)


def anticipate_restore(before: ClusterSettings, me: str, own: NodeValues) -> ClusterSettings:
    """Return the settings that a restored node uses until the cluster has adopted the files of a majority.

    The node's own files count, so that the backup's password does not work even for a moment. But one odd
    file must not evict the restored keys, so the `POLICIES` have their defaults, which evict nothing.
    """
    after = adopt(before, {me: own}, {me}, {me}).settings
    if before.is_upgraded:  # each node keeps its own values, so no vote can change them
        return after
    return replace(after, shared={**after.shared, **dict.fromkeys(POLICIES, DEFAULT)})


class _Count:
    """The values of the voters."""

    def __init__(self, nodes: Mapping[str, NodeValues], voters: Set[str]) -> None:
        self.voting = [node for name, node in nodes.items() if name in voters]
        self.needed = majority(len(voters))
        self.is_complete = len(self.voting) == len(voters)

    def of_majority(self, key: str) -> bytes | None:
        """Return what the files of a majority say about a setting, or DIFFERENT."""
        ((value, votes),) = Counter(node.of_files.get(key) for node in self.voting).most_common(1)
        return value if votes >= self.needed else DIFFERENT

    def nonempty_values(self, key: str) -> set[bytes]:
        return {value for node in self.voting if (value := node.of_files.get(key))}


def _after_upgrade(before: ClusterSettings, count: _Count, named: Set[str]) -> ClusterSettings:
    """Only note the files. Nobody can tell an edit from a node that differs on purpose."""
    shared = dict(before.shared)
    for key in named:
        known = shared.get(key, SharedSetting(SettingSource.NODES, None, None))
        shared[key] = known._replace(of_files=count.of_majority(key))
    return replace(before, shared=shared, is_upgraded=False)


def _after_restore(before: ClusterSettings, count: _Count, named: Set[str]) -> Adoption:
    """Apply the files as they are. Of the backup, only values of CONFIG SET stay that they do not name.

    For `OF_EVICTION`, such a value also stays if the files still have the line that it had replaced. And if
    the files disagree, the backup's value stays whatever its source, because a vote may still be missing.
    """
    shared = {
        key: each._replace(of_files=None)
        for key, each in before.shared.items()
        if each.source is SettingSource.COMMAND and key not in OF_ACCESS
    }
    edited = []
    for key in sorted(named):
        value = count.of_majority(key)
        if key in OF_EVICTION and (value == DIFFERENT or (key in shared and value == before.of_files(key))):
            kept = before.shared.get(key, DEFAULT)
            shared[key] = kept._replace(of_files=DIFFERENT) if kept.source is SettingSource.FILES else kept
        elif value not in (None, DIFFERENT):
            shared[key] = SharedSetting(SettingSource.FILES, value, value)
            edited.append(key)
        elif key == PASSWORD and value == DIFFERENT and len(passwords := count.nonempty_values(key)) == 1:
            # Until a majority agrees, a node whose files lack the line must not be open.
            shared[key] = SharedSetting(SettingSource.FILES, passwords.pop(), DIFFERENT)
    replaced = [key for key in edited if before.of_files(key) not in (None, shared[key].value)]
    outvoted = tuple(_digest(key, before.of_files(key)) for key in replaced)
    return Adoption(ClusterSettings(shared, outvoted=outvoted), tuple(edited))


def _after_edits(before: ClusterSettings, count: _Count, named: Set[str]) -> Adoption:
    shared = dict(before.shared)
    outvoted = [*before.outvoted]
    edited = []
    for key in sorted({*named, *shared}):
        wanted = count.of_majority(key)
        former = before.of_files(key)
        if wanted == DIFFERENT:
            if count.is_complete and shared.get(key) == DEFAULT._replace(of_files=DIFFERENT):
                del shared[key]  # a restore has awaited this vote, and the nodes had values of their own
            continue
        if wanted == former:
            # A minority names a setting that nobody has set yet. From now on, it uses the default, too.
            shared.setdefault(key, DEFAULT)
            continue
        agreeing = [node for node in count.voting if node.of_files.get(key) == wanted]
        if any(is_edit(before, node, key) for node in agreeing):
            shared[key] = SharedSetting(SettingSource.FILES, wanted, wanted)
            edited.append(key)
        elif _is_commanded(before, key) and any(_has_new_value(before, node, key) for node in agreeing):
            # CONFIG SET came later than these files. Only note them, so that their next edit counts.
            shared[key] = shared[key]._replace(of_files=wanted)
        else:
            continue
        outvoted = [each for each in outvoted if each != _digest(key, wanted)]
        if former is not None:
            outvoted.append(_digest(key, former))
    return Adoption(replace(before, shared=shared, outvoted=tuple(outvoted[-OUTVOTED_MAX:])), tuple(edited))


def _with_equal_values(settings: ClusterSettings, nodes: Collection[NodeValues]) -> ClusterSettings:
    """Give the cluster each setting that was left to the nodes, if all members use the same value."""
    shared = dict(settings.shared)
    for key, each in settings.shared.items():
        if each.source is SettingSource.NODES and len(values := {node.own(key) for node in nodes}) == 1:
            source = (
                SettingSource.COMMAND if any(key in node.changed for node in nodes) else SettingSource.FILES
            )
            shared[key] = SharedSetting(source, values.pop(), each.of_files)
    return replace(settings, shared=shared)


def is_edit(settings: ClusterSettings, node: NodeValues, key: str) -> bool:
    """Return whether somebody has edited a setting in a node's files since the setting's last change."""
    return _has_new_value(settings, node, key) and not _is_outdated(settings, node, key)


def has_own_password(settings: ClusterSettings, node: NodeValues) -> bool:
    """Return whether a node's `requirepass` is an edit, or is new to a cluster without a password."""
    if settings.shared.get(PASSWORD) == DEFAULT:
        return _has_new_value(settings, node, PASSWORD)
    return is_edit(settings, node, PASSWORD)


def _has_new_value(settings: ClusterSettings, node: NodeValues, key: str) -> bool:
    """Return whether a node's files have a value that the cluster has neither adopted nor left behind.

    Files that would go back to the default, or to a value that the cluster has replaced, have probably
    only missed an edit. They count as an edit if the node has had the present value.
    """
    wanted = node.of_files.get(key)
    present = settings.of_files(key)
    if wanted == present:
        return False
    is_former = wanted is None or _digest(key, wanted) in settings.outvoted
    return not is_former or present == DIFFERENT or _digest(key, present) in node.had


def _is_outdated(settings: ClusterSettings, node: NodeValues, key: str) -> bool:
    """Return whether the cluster has changed a setting since the node first ran with its present files."""
    entry = settings.shared.get(key, DEFAULT)
    if entry.source is SettingSource.FILES and entry.of_files == DIFFERENT:  # a restore awaits more votes
        return False
    seen, seen_with = _marks(settings, node, key)
    return seen in node.had and seen_with not in node.had


def digests_of_files(settings: ClusterSettings) -> list[bytes]:
    """Return what `NodeValues.had` records for a node that has all the cluster's values of the files."""
    return [_digest(key, each.of_files) for key, each in settings.shared.items()]


def digests_had(settings: ClusterSettings, node: NodeValues) -> set[bytes]:
    """Return the new `NodeValues.had`.

    It has the cluster's values of the files that the node has, or has had, and the `_marks` of the node's
    other values.
    """
    had = set()
    for key, each in settings.shared.items():
        is_adopted = node.of_files.get(key) == each.of_files
        if (digest := _digest(key, each.of_files)) in node.had or is_adopted:
            had.add(digest)
        if not is_adopted:
            seen, seen_with = _marks(settings, node, key)
            had |= {seen} if _is_outdated(settings, node, key) else {seen, seen_with}
    return had


def _marks(settings: ClusterSettings, node: NodeValues, key: str) -> tuple[bytes, bytes]:
    """Return a digest of a node's value of the files, and one of that together with the cluster's value."""
    seen = _digest(f"own {key}", node.of_files.get(key))
    value = settings.shared[key].value if key in settings.shared else None
    return seen, _digest(f"{seen.hex()} {_is_commanded(settings, key)}", value)


def _is_commanded(settings: ClusterSettings, key: str) -> bool:
    return key in settings.shared and settings.shared[key].source is SettingSource.COMMAND


def _digest(key: str, value: bytes | None) -> bytes:
    return sha256(key.encode() + (b"" if value is None else b"=" + value)).digest()[:16]
