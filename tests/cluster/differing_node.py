"""A node whose state diverges once from that of the others: it stores a wrong value for `planted`."""

from typing import Any

from ironkv.__main__ import main
from ironkv.resp.replies import Reply
from ironkv.state.machine.state_machine import StateMachine

run = StateMachine.run
differed = False


def run_wrongly(self: StateMachine, *entry: Any) -> list[Reply]:
    global differed
    replies = run(self, *entry)
    database = self.keyspace.database(0)
    if not differed and database.find(b"planted") == b"right":
        database.set(b"planted", b"wrong")
        differed = True
    return replies


if __name__ == "__main__":
    StateMachine.run = run_wrongly  # type: ignore[method-assign]
    main()
