"""Membership record: a list of the cluster's members that survives the loss of the data directory.

A node that starts with an empty data directory founds a new cluster with the nodes in its settings. That
would be wrong if the cluster already exists, and its data is on members that were added later and are not in
these settings. The record tells such a node to wait for those members instead
(design/raft-and-disks.md).

For the data directory DIR, the record is the JSON file `DIR.members/record`, with the name of the cluster and
the ids of its members. It only exists while the cluster has members that this node's settings do not name.
The file has a directory of its own, because a service may lack permission to create files next to DIR.
"""

from __future__ import annotations

import json
import logging
import os
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ironkv.errors import check_format

if TYPE_CHECKING:
    from ironkv.config.settings import Settings
    from ironkv.raft.configuration import Configuration

log = logging.getLogger(__name__)

FORMAT: Final = 1
"""Format version of the file. The record needs its own, because it outlives the directory's `identity`."""


class MembershipRecord:
    """The record of this node: read at its start, and written whenever the members change."""

    def __init__(self, settings: Settings) -> None:
        self.path = Path(os.path.abspath(settings.node.data_dir) + ".members") / "record"
        self._cluster = settings.cluster.name
        self._joins = bool(settings.cluster.join)
        self._founders = frozenset(node.id for node in settings.cluster.nodes)
        self._members = self._load() if settings.cluster.enabled else frozenset()

    @property
    def others(self) -> list[str]:
        """Recorded members that the settings do not name. If there are any, the cluster already exists."""
        return sorted(self._members - self._founders)

    def warn_if_lost(self) -> None:
        """Log what this node waits for, if the cluster exists. Its data directory is empty."""
        if self.others:
            log.warning(
                "the data directory is empty, but this node was in a cluster with %s. It waits for a "
                "member to connect, and will not create a new cluster. To create a new cluster, delete %s "
                "and restart this node",
                ", ".join(self.others),
                self.path,
            )

    def update(self, configuration: Configuration, *, recovering: bool = False) -> None:
        """Write the members of `configuration` to the file, or delete the file if the settings name them all.

        Pass `recovering` while the node is catching up after losing its data. The file is then not deleted,
        because the node receives the oldest configurations first, which do not have the later members yet.
        """
        if not configuration.cluster_id:  # the log has named no members yet
            return
        members = configuration.everybody
        if members <= self._founders:
            members = self._members if recovering else frozenset()
        if members == self._members:
            return
        try:
            if members:
                content = {"format": FORMAT, "cluster": self._cluster, "members": sorted(members)}
                self.path.parent.mkdir(exist_ok=True)
                # No fsync, because it could delay the event loop. The next start writes a lost record again.
                self.path.write_text(json.dumps(content) + "\n")
            else:
                self.path.unlink(missing_ok=True)
        except OSError as error:
            if not self._joins:  # with an empty directory, a node with `join` founds no cluster anyway
                log.warning(
                    "%s cannot be written (%s). If all of the original members lose their disks, they "
                    "could create a second cluster. To prevent that, add `join` to this node's settings "
                    "(docs/members.md, `Two clusters`)",
                    self.path,
                    error.strerror,
                )
        self._members = members

    def _load(self) -> frozenset[str]:
        """Return the recorded members. Raises FatalError if the record has an unknown format."""
        try:
            content = json.loads(self.path.read_bytes())
            if "format" in content:  # version 0.10.0 wrote format 1 without this field
                check_format(self.path, content["format"], FORMAT)
            return frozenset(content["members"]) if content["cluster"] == self._cluster else frozenset()
        except FileNotFoundError:
            return frozenset()
        except (OSError, ValueError, KeyError, TypeError) as error:
            log.warning("%s cannot be read: %s", self.path, error)
            return frozenset()
