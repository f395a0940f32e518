"""Address book: the members of the cluster, and their addresses for clients and for other nodes.

The list of members comes from the configurations in the Raft log. An address comes from the log too, if it
was added or changed while the cluster ran, and otherwise from the settings. Each member reports its own TLS
and HTTP ports (`members.member_health`). A *founder* is one of the nodes with which the cluster was first
started.
"""

from enum import Enum, auto
from typing import TYPE_CHECKING, NamedTuple

from ironkv.raft.configuration import Address, Configuration

if TYPE_CHECKING:
    from ironkv.config.settings import Settings


class ClientPorts(NamedTuple):
    """The ports that a node's clients are told. Both are the same if the node has only one."""

    plain: int
    tls: int

    def of_kind(self, is_tls: bool) -> int:
        return self.tls if is_tls else self.plain


class AddressSource(Enum):
    """Source that decides about the addresses of members. `replication.members.relocation` chooses it."""

    LOG = auto()
    """The log, and the settings for members that have no address there."""
    SETTINGS = auto()
    """The settings and the reply to `join`, and the log for members that those do not list."""
    ONLY_SETTINGS = auto()
    """The settings alone. A member that they do not list is not dialled."""


class AddressBook:
    """Addresses of the members. `clients` and `peers` change in place, so references to them stay current."""

    def __init__(self, settings: Settings) -> None:
        self._me = settings.node.id
        nodes = settings.cluster.nodes if settings.cluster.enabled else []
        self.configured = {node.id: Address(node.host, node.port, node.cluster_port) for node in nodes}
        """Addresses in the settings."""
        self.configured.setdefault(
            self._me, Address(settings.server.host, settings.server.port, settings.cluster.port)
        )
        self._given = self.configured
        self.own = self._given[self._me]
        """Address of this node according to its settings."""
        self._announced = {
            node.id: (node.announce_host or node.host, node.announce_port or node.port)
            for node in nodes
            if node.announce_host or node.announce_port
        }
        self._announced_tls = {node.id: node.announce_tls_port for node in nodes if node.announce_tls_port}
        self._tls_ports = {self._me: settings.tls.port}
        """Port on which each member listens for TLS, or 0, as far as the members have told."""
        self.http_ports = {node.id: node.http_port for node in nodes if node.http_port}
        """HTTP port of each member, or 0, as the member has told, and until then as in the settings."""
        self._of_other_shards: dict[tuple[str, int], ClientPorts] = {}
        """Ports of the nodes of other shards, by their address in the map."""
        self.clients: dict[str, tuple[str, int]] = {}
        """Address of each member for clients: the announced one if the settings have it."""
        self.peers: dict[str, tuple[str, int]] = {}
        """Address of each other node for this node."""
        self.founders: dict[str, tuple[str, int]] = {}
        """Addresses of founders that were removed. Members still dial them (`peers.connections`)."""
        self.rules = self.applied = Configuration(frozenset(self._given))
        self.set_members(self.rules, self.applied)

    def learn(self, first: Configuration) -> None:
        """Add the addresses that the members had when this node joined the cluster."""
        self._given = {**dict(first.addresses), **self._given}

    def set_members(
        self, rules: Configuration, applied: Configuration, source: AddressSource = AddressSource.LOG
    ) -> None:
        """Update the members and their addresses after a change of the Raft configuration.

        `rules` is the newest configuration in the log, which may be uncommitted, and `applied` is the last
        applied one. The members are those of `rules`. A node that is only in `applied` is being removed. This
        node still connects to it, because it must learn of its removal.

        `source` says whether the addresses in the log or those in the settings take precedence.
        """
        self.rules = rules
        self.applied = applied
        self.source = source
        spoken_to = self._found(rules.everybody | applied.everybody)
        # A relocation takes the addresses of former founders out of the log. No older source may return them.
        located = applied.former_founders & dict(rules.addresses).keys()
        founders = self._found(frozenset(located) - {self._me, *spoken_to})
        self.founders = {node: (where.host, where.cluster_port) for node, where in founders.items()}
        self.clients.clear()
        members = self._found(rules.everybody) or {self._me: self._given[self._me]}
        self.clients.update(
            {
                node: self._announced.get(node, (where.host, where.port))
                for node, where in sorted(members.items())
            }
        )
        self.peers.clear()
        self.peers.update(
            {node: (where.host, where.cluster_port) for node, where in spoken_to.items() if node != self._me}
        )

    def _found(self, members: frozenset[str]) -> dict[str, Address]:
        logged = dict(self.applied.addresses + self.rules.addresses)
        match self.source:
            case AddressSource.LOG:
                known = self._given | logged
            case AddressSource.SETTINGS:
                known = logged | self._given
            case AddressSource.ONLY_SETTINGS:
                known = self.configured
        return {node: known[node] for node in members if node in known}

    def learn_tls_port(self, node: str, port: int) -> None:
        """Record the port on which a member listens for TLS; 0 if it has none."""
        self._tls_ports[node] = port

    def learn_of_other_shard(self, address: tuple[str, int], ports: ClientPorts) -> None:
        """Record the ports of the node of another shard that has this address in the map."""
        self._of_other_shards[address] = ports

    def ports(self, node: str) -> ClientPorts:
        """Return the ports of a member for clients without and with TLS."""
        told = self.clients[node][1]
        listens = self._found(frozenset({node}))[node].port
        listens_tls = self._tls_ports.get(node)
        if listens_tls is None and listens == self._given[self._me].port:
            listens_tls = self._tls_ports[self._me]  # nodes on different hosts usually have the same ports
        plain = told
        tls = told  # an announced port may lead to either kind
        if told == listens:
            tls = listens_tls or told
        elif told == listens_tls:  # the node announces its TLS port
            plain = listens
        return ClientPorts(plain, self._announced_tls.get(node, tls))

    def ports_at(self, host: str, port: int) -> ClientPorts:
        """Return the ports of the node that has this address in `clients` or in the map of shards."""
        for node, address in self.clients.items():
            if address == (host, port):
                return self.ports(node)
        return self._of_other_shards.get((host, port), ClientPorts(port, port))

    def announces(self, node: str) -> bool:
        """Return whether the settings have an address of a member that is for clients only."""
        return node in self._announced

    def cluster_port(self, node: str) -> int:
        return self._found(frozenset({node}))[node].cluster_port

    @property
    def addresses(self) -> dict[str, Address]:
        """Addresses of all members, for the log."""
        return self._found(self.rules.everybody)

    @property
    def is_removed(self) -> bool:
        """Whether this node is not a member: it was removed, or does not know yet that it was added."""
        return not (
            self._me in self.rules.voters or self._me in self.rules.everybody | self.applied.everybody
        )
