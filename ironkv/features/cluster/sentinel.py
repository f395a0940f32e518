"""The SENTINEL commands: every node answers on its client port like a Sentinel that monitors this cluster.

The Raft leader is shown as the master. Clients can ask for it by any of these names:

- the cluster's name;
- `mymaster`, the name in most examples;
- the value of `server.sentinel_master_name`;
- the name of the Redis master from which the data was migrated, if it was found through Sentinel.

When the leader changes, each node publishes `+switch-master` to its own subscribers. The subcommands with
PRIMARY in their names are Valkey's aliases.

https://redis.io/docs/latest/operate/oss_and_stack/management/sentinel/
"""

from typing import Final

from ironkv.errors import CommandError
from ironkv.features.cluster.peers import Peer, has_leader, node_id, peers
from ironkv.features.cluster.status import raft_status
from ironkv.replication.group import Group
from ironkv.resp.replies import NULL_ARRAY, Reply, Status
from ironkv.server.client import Client
from ironkv.server.feature import Feature, serves
from ironkv.state.commands.table import Args

USUAL_NAME: Final = b"mymaster"


class Sentinel(Feature):
    """SENTINEL and its subcommands."""

    def _check_name(self, name: bytes) -> None:
        if name not in master_names(self.group):
            raise CommandError("ERR No such master with that name")

    def _described(
        self, client: Client, name: bytes, peer: Peer, role: str, flags: list[str]
    ) -> dict[Reply, Reply]:
        """Return the fields that masters, replicas and Sentinels have in common."""
        if not peer.is_online and "s_down" not in flags:
            flags = [*flags, "s_down"]
        if peer.has_failed:
            flags = [*flags, "disconnected"]
        return {
            b"name": name,
            b"ip": peer.host.encode(),
            b"port": b"%d" % peer.port_for(client),
            b"runid": peer.id,
            b"flags": ",".join([role, *flags]).encode(),
            b"last-ok-ping-reply": b"%d" % peer.lag_ms,
            b"down-after-milliseconds": b"%d" % self.settings.raft.election_timeout_ms,
        }

    def _master(self, client: Client, name: bytes) -> dict[Reply, Reply] | None:
        """Describe the master under this name. Return None before the first leader."""
        found = peers(self.server)
        if not found or not found[0].is_master:
            return None
        flags = [] if has_leader(self.group) else ["s_down", "o_down"]
        return {
            **self._described(client, name, found[0], "master", flags),
            b"role-reported": b"master",
            b"config-epoch": b"%d" % raft_status(self.group).term,
            b"num-slaves": b"%d" % (len(found) - 1),
            b"num-other-sentinels": b"%d" % (len(found) - 1),
            b"quorum": b"%d" % _quorum(found),
        }

    @serves("SENTINEL|GET-PRIMARY-ADDR-BY-NAME", "SENTINEL|GET-MASTER-ADDR-BY-NAME")
    def get_master(self, client: Client, args: Args) -> Reply:
        """SENTINEL GET-MASTER-ADDR-BY-NAME master-name: reply with the leader's host and port.

        While no leader is known, the reply is null, which makes clients ask again.
        """
        if args[2] not in master_names(self.group) or not has_leader(self.group):
            return NULL_ARRAY
        master = peers(self.server)[0]
        if not master.is_master:  # the leader is not in the list while its own removal is being committed
            return NULL_ARRAY
        return [master.host.encode(), b"%d" % master.port_for(client)]

    @serves("SENTINEL|PRIMARIES", "SENTINEL|MASTERS")
    def masters(self, client: Client, args: Args) -> Reply:
        """Reply with the master, once under each of its names."""
        shown = [self._master(client, name) for name in master_names(self.group)]
        return [each for each in shown if each is not None]

    @serves("SENTINEL|PRIMARY", "SENTINEL|MASTER")
    def master(self, client: Client, args: Args) -> Reply:
        """SENTINEL MASTER master-name."""
        self._check_name(args[2])
        shown = self._master(client, args[2])
        if shown is None:
            raise CommandError("ERR No such master with that name")
        return shown

    @serves("SENTINEL|REPLICAS", "SENTINEL|SLAVES")
    def list_replicas(self, client: Client, args: Args) -> Reply:
        """SENTINEL REPLICAS master-name."""
        self._check_name(args[2])
        found = peers(self.server)
        host = "?"
        port = 0
        if found and found[0].is_master:
            host = found[0].host
            port = found[0].port_for(client)
        shown: list[Reply] = []
        for peer in found:
            if not peer.is_master:
                link_up = has_leader(self.group) and peer.is_online
                described = self._described(
                    client, f"{peer.host}:{peer.port_for(client)}".encode(), peer, "slave", []
                )
                described |= {
                    b"role-reported": b"slave",
                    b"master-link-status": b"ok" if link_up else b"err",
                    b"master-host": host.encode(),
                    b"master-port": b"%d" % port,
                    # With open discovery, the offset would tell strangers how much is written.
                    b"slave-repl-offset": b"%d" % (peer.offset if client.authenticated else 0),
                }
                shown.append(described)
        return shown

    @serves("SENTINEL|SENTINELS")
    def sentinels(self, client: Client, args: Args) -> Reply:
        """SENTINEL SENTINELS master-name: list all nodes except this one."""
        self._check_name(args[2])
        others = [peer for peer in peers(self.server) if not peer.is_me]
        return [self._described(client, peer.id, peer, "sentinel", []) for peer in others]

    @serves("SENTINEL|CKQUORUM")
    def check_quorum(self, client: Client, args: Args) -> Reply:
        """SENTINEL CKQUORUM master-name: check that this node and the nodes it reaches are a majority."""
        self._check_name(args[2])
        found = peers(self.server)
        usable = sum(peer.votes and not peer.has_failed for peer in found)
        if usable < _quorum(found):
            raise CommandError(
                f"NOQUORUM {usable} usable Sentinels. Not enough available Sentinels to reach the majority "
                "and authorize a failover"
            )
        return Status(b"OK %d usable Sentinels. Quorum and failover authorization can be reached" % usable)

    @serves("SENTINEL|MYID")
    def my_id(self, client: Client, args: Args) -> Reply:
        return node_id(self.settings.cluster.name, self.settings.node.id)


def master_names(group: Group) -> list[bytes]:
    """Return the names by which clients may refer to the master."""
    settings = group.settings
    names = (
        settings.cluster.name.encode(),
        USUAL_NAME,
        settings.server.sentinel_master_name.encode(),
        group.keyspace.tables.master_name,
    )
    return [*dict.fromkeys(filter(None, names))]


def _quorum(found: list[Peer]) -> int:
    return sum(peer.votes for peer in found) // 2 + 1
