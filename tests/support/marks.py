"""Marked requests: they crash or stall whichever node runs them, as a bug or a very slow command would."""

from collections.abc import Callable
from functools import partial

from ironkv.features.transactions.queue import TransactionQueue
from ironkv.server.client import Client
from ironkv.server.states import Executor
from ironkv.state.commands.table import READ, Args, Command
from tests.support.virtual_cluster import Cluster, OpenNode, VirtualNode

MARK = "marked!"
"""Beginning of an argument that marks its request."""
STALL_MS = 1_500


def watch_marks(node: OpenNode, hit: Callable[[bytes, Client, Callable[[], bool]], bool]) -> None:
    """Call `hit` with the mark and the client before the node runs a marked request.

    Any node runs a read, and only the leader runs other commands. The commands of a transaction run at its
    EXEC. If `hit` returns True, the request waits until the function in its third argument is called. That
    function returns whether the request has run then.
    """
    executors = node.server.loop.executors
    prefix = MARK.encode()
    released: dict[Client, bytes] = {}
    """Mark of the request that has had its stall, by client."""

    def release(client: Client, mark: bytes) -> bool:
        released[client] = mark
        client.resume()
        node.server.loop.run(client)
        return client not in released

    def run(executor: Executor, client: Client, command: Command, args: Args) -> bool:
        queue = client.state(TransactionQueue)
        requests = [args] if queue is None else [each for _, each in queue.commands]
        mark = next((word for each in requests for word in each if word.startswith(prefix)), None)
        is_run_here = node.leading or command.route is READ
        is_hit = mark is not None and is_run_here and released.get(client) != mark
        if mark is not None and is_hit and hit(mark, client, partial(release, client, mark)):
            client.suspend("stall")
            return False
        has_run = executor(client, command, args)
        if has_run:
            released.pop(client, None)
        return has_run

    for name in (
        "GET",
        "LLEN",
        "XREAD",
        "SELECT",
        "WATCH",
        "SET",
        "RPUSH",
        "BLPOP",
        "EVAL",
        "EVAL_RO",
        "EXEC",
    ):
        executors[name] = partial(run, executors[name])


class Marks:
    """Marked requests in a virtual cluster. A node that has crashed starts again."""

    def __init__(
        self, cluster: Cluster, spared: str = "", crash: Callable[[str], None] | None = None
    ) -> None:
        """`spared` names a node that must not be elected. `crash` replaces `Cluster.crash`."""
        self._cluster = cluster
        self._crash = crash or cluster.crash
        self._doomed: list[str] = []
        self.fault = "crash"
        """`crash` or `stall`."""
        self.waits_for_earlier_writes = False
        """Whether a marked request hits only once the writes in front of it are answered."""
        self.hit_terms: list[int] = []
        """Term of each node that a marked request has hit."""
        for node in cluster.nodes.values():
            watch_marks(node, partial(self._hit, node))
        if spared:
            self.spare(spared)

    def spare(self, name: str) -> None:
        """Keep a node from standing for election."""
        core = self._cluster.nodes[name].core
        core._become_candidate = lambda *_: None

    def _hit(self, node: VirtualNode, mark: bytes, client: Client, release: Callable[[], bool]) -> bool:
        if self.waits_for_earlier_writes and client.pending:
            self._cluster.at(1, client.resume)
            return True
        self.hit_terms.append(node.core.term)
        node.pause()
        if self.fault == "crash":
            self._doomed.append(node.id)
        else:
            node.do(release)
            self._cluster.at(STALL_MS, node.resume)
        return True

    def kill(self, name: str) -> None:
        """Crash a node with all that it has sent, and start it again."""
        cluster = self._cluster
        self._crash(name)
        for sender, receiver in cluster.wires:
            if sender == name:
                cluster.wires[sender, receiver].clear()
        for other in cluster.nodes.values():
            other.do(partial(other.peer_events.on_disconnect, name))
        node = cluster.boot(name).nodes[name]
        watch_marks(node, partial(self._hit, node))

    def run(self, ms: int) -> None:
        """Let time pass, and crash the nodes that are hit."""
        for _ in range(ms // 50):
            self._cluster.advance(50)
            while self._doomed:
                self.kill(self._doomed.pop())

    def await_leader(self) -> None:
        self._cluster.elect()
        self._cluster.advance(200)
