"""Clients of JSON documents, whose replies a plain model judges (`tests.modules.json.model`).

The serial oracle has concurrent writers, but only flat documents. Here the documents are nested, and each
client is the only one to use its key. The order of its commands is then known without the log, and each reply
must be the one that the model gives: on any node, behind the client's own writes, in a transaction, in a
script, and after any fault.

If a write gets no certain reply, it may take effect at any later time. The client then goes on with a new
key. At the end, the old key must hold the result of some of the uncertain requests, in their order.
"""

from copy import deepcopy
from itertools import chain, combinations
from typing import TYPE_CHECKING, Any, Final

from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.slots import slot_of
from tests.modules.json.model import FAILS, Call, Model
from tests.sim.checks import must
from tests.sim.whole import seeds
from tests.sim.whole.callers import Request
from tests.sim.whole.clients import SCRIPT
from tests.sim.whole.inspection import database_of
from tests.sim.whole.sole_writer import SoleWriter, is_error
from tests.support.virtual_cluster import Error

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster

CLIENTS: Final = 2
OF_THE_COMMAND: Final = (
    "out of bounds", "out of range", "static path", "at the root", "doesn't exist", "not an object",
)  # fmt: skip
"""Parts of the errors that the model predicts."""
SIZE_LIMIT: Final = "limits.max_json_document_bytes"
"""Setting that some runs draw so low that it refuses writes. Its error names it."""


class DocumentRequest(Request):
    def __init__(self, key: bytes, calls: list[Call], commands: list[list[bytes]]) -> None:
        super().__init__(commands, None)
        self.key = key
        self.calls = calls


class DocumentClient(SoleWriter):
    def __init__(self, cluster: Cluster, number: int) -> None:
        super().__init__(cluster, f"document client {number}")
        self._number = number
        self._models: dict[bytes, Model] = {}
        """By key: the document after the requests whose outcome is certain."""
        self._uncertain: dict[bytes, list[DocumentRequest]] = {}
        """By abandoned key: the first request with an uncertain outcome, and all later ones."""
        self._key = self._new_key()
        self.compared = 0

    def _new_key(self) -> bytes:
        key = b"document %d.%d" % (self._number, len(self._models))
        self._models[key] = Model()
        return key

    def _request(self) -> DocumentRequest:
        chance = self._chance
        is_transaction = chance.random() < 0.2
        calls = [self._models[self._key].draw(chance) for _ in range(3 if is_transaction else 1)]
        commands = [call.words(self._key) for call in calls]
        if is_transaction:
            commands = [[b"MULTI"], *commands, [b"EXEC"]]
        elif chance.random() < 0.2:
            commands = [[b"EVAL", SCRIPT, b"0", *commands[0]]]
        return DocumentRequest(self._key, calls, commands)

    def take(self, request: Request) -> None:
        assert isinstance(request, DocumentRequest)
        last = request.replies[-1]
        if request.key in self._uncertain or str(last).startswith("UNKNOWN"):
            self._note_uncertain(request)
            return
        if len(request.calls) == 1:
            replies = [last]
        elif isinstance(last, Error):
            must(self._is_refusal(last), f"{self.name} is told {last}")
            return
        else:
            replies = last
        model = self._models[request.key]
        for call, reply in zip(request.calls, replies, strict=True):
            if not self._is_refusal(reply):
                before = model.text()
                expected = model.run(call)
                is_failure = is_error(reply, *OF_THE_COMMAND)
                must(
                    expected == (FAILS if is_failure else reply),
                    f"{self.name} gets {reply!r} instead of {expected!r} for {call} on {before!r}",
                )
                self.compared += 1

    def _is_refusal(self, reply: Any) -> bool:
        is_limited = SIZE_LIMIT in self.cluster.knobs.settings
        return super()._is_refusal(reply) or (is_limited and is_error(reply, SIZE_LIMIT))

    def forget(self) -> None:
        for request in self.waiting:
            assert isinstance(request, DocumentRequest)
            self._note_uncertain(request)
        super().forget()

    def _note_uncertain(self, request: DocumentRequest) -> None:
        self._uncertain.setdefault(request.key, []).append(request)
        if request.key == self._key:
            self._key = self._new_key()

    def check_documents(self, keyspace: Keyspace) -> None:
        """Check the final state of all keys of this client."""
        self.hang_up()
        for key, model in self._models.items():
            uncertain = self._uncertain.get(key, [])
            possible = set()
            for count in range(len(uncertain) + 1):
                for requests in combinations(uncertain, count):
                    trial = deepcopy(model)
                    for call in chain.from_iterable(request.calls for request in requests):
                        trial.run(call)
                    possible.add(trial.text())
            stored = database_of(keyspace, 0).values[slot_of(key)].get(key)
            text = None if stored is None else stored.text()
            must(text in possible, f"{key!r} holds {text!r} instead of one of {possible}")


def clients_of(cluster: Cluster, seed: int) -> list[DocumentClient]:
    """Return the clients of a run, if it has any. The serial oracle could not replay their writes."""
    chance = cluster.knobs.chance("documents")
    if cluster.is_serial or seed in seeds.WITHOUT_JSON or chance.random() < 0.5:
        return []
    return [DocumentClient(cluster, number) for number in range(CLIENTS)]
