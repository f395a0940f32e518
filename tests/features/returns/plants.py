"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

RETURNS = ("tests/features/returns/test_returns.py",)
SILENT = ("tests/features/returns/test_silent_receivers.py",)
LARGE = ("tests/features/returns/test_large_replies.py",)

PLANTS = (
    Plant(
        "returned pops: a client that has sent EOF gets the whole reply",
        "request_rules/pop_delivery.py",
        "if self._unsent > 1 and self._receiver.has_input_ended():",
        "if False:",
        RETURNS,
    ),
    Plant(
        "returned pops: a half-close counts as a departure",
        "request_rules/pop_delivery.py",
        "if has_accepted is False:",
        "if has_accepted is not None:",
        RETURNS,
    ),
    Plant(
        "returned pops: every reset counts as an unread reply",
        "request_rules/pop_delivery.py",
        "if self._is_unix_socket and isinstance(error, ConnectionResetError):",
        "if isinstance(error, ConnectionResetError):",
        RETURNS,
    ),
    Plant(
        "returned pops: a worker that does not read gets the whole reply",
        "request_rules/pop_delivery.py",
        "if not self._receiver.unread_by_peer():",
        "if True:",
        RETURNS,
    ),
    Plant(
        "returned pops: a probe that was read long ago counts as a sign of life",
        "request_rules/pop_delivery.py",
        "self._probes_left -= 1",
        "self._probes_left = 0",
        RETURNS,
    ),
    Plant(
        "returned pops: a worker that has left after its probe gets the rest",
        "proxy/client/client_socket.py",
        "self._transport.write(self._delivery.outgoing(rest))",
        "self._transport.write(rest); self._delivery.leave_taken()",
        RETURNS,
    ),
    Plant(
        "returned pops: a pop returns twice",
        "state/tables/popped_keys.py",
        " and number not in self.returned",
        "",
        RETURNS,
    ),
    Plant(
        "returned pops: the DEL of an emptied key is not logged",
        "state/commands/missing_keys.py",
        "ends_returns and ",
        "False and ",
        RETURNS,
    ),
    Plant(
        "returned pops: an emptied key loses its TTL",
        "features/returns/put_back.py",
        'effects.append([b"PEXPIREAT", key, b"%d" % deadline_ms])',
        "pass",
        RETURNS,
    ),
    Plant(
        "returned pops: the proxy forgets the pop of a client that it closes",
        "proxy/client/client.py",
        "            pop.put_back()\n",
        "            pop.leave_taken()\n",
        RETURNS,
    ),
    Plant(
        "returned pops: the leader forgets the pop of a client that it has closed",
        "features/blocking/blocking.py",
        "            self._returns.return_own(reply)\n",
        "            pass\n",
        RETURNS,
    ),
    Plant(
        "returned pops: the leader pops for a silent relay",
        "features/blocking/blocking.py",
        "if waiter.reading is None and self._silent.park_if_silent(waiter):",
        "if False:",
        SILENT,
    ),
    Plant(
        "returned pops: a proxy's polls do not count as a sign of life",
        "features/sessions/sessions.py",
        "            self._polled_at_ms[session] = self.group.scheduler.monotonic_ms()\n",
        "",
        SILENT,
    ),
    Plant(
        "returned pops: no replica holds a large reply",
        "state/machine/receipts.py",
        "    if large and items:",
        "    if False:",
        LARGE,
    ),
    Plant(
        "returned pops: a large reply is never freed",
        "state/commands/scripting/effects.py",
        "    db.keyspace.tables.sessions.large.release((item[1], item[2]), item[3])\n",
        "",
        LARGE,
    ),
)
