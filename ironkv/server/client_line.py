"""Description of a client, as CLIENT LIST and ACL LOG show it."""

from typing import Final

from ironkv.resp.quoting import decode_text
from ironkv.server.client import Client

FLAG_ORDER: Final = "PxbtRBdcrUeT"
"""Order in which Redis shows the flags. Others follow."""


def is_on_unix_socket(client: Client) -> bool:
    """Return whether a client is connected to this node's Unix socket."""
    return client.local_address == f"{client.clients.group.settings.server.unixsocket}:0"


def line_of(client: Client, now_s: float, asked: int = 0) -> bytes:
    """Return a client's line of CLIENT LIST, with Redis's field names.

    Fields that have no counterpart in IronKV are omitted or constant. `now_s` is the monotonic time in
    seconds. `asked` is the size in bytes of the request that is running. It is added to `qbuf`, because Redis
    still has that request in its query buffer.
    """
    received, unsent = client.buffer_sizes()
    received += asked
    fields = {"sub": 0, "psub": 0, "ssub": 0, "multi": -1, "multi-mem": 0, "redir": -1}
    flags = "b" * client.blocked + "c" * client.closing + "r" * client.readonly + "e" * client.no_evict
    flags += "U" * is_on_unix_socket(client)
    for state in client.states:
        fields |= state.fields
        flags += state.flags
    flags = "".join(sorted(flags, key=lambda flag: (FLAG_ORDER + flag).index(flag))) or "N"
    command = "NULL" if client.last_command is None else client.last_command.lower_name
    text = (
        f"id={client.id} addr={client.address} laddr={client.local_address} fd={client.fd} "
        f"name={decode_text(client.name)} age={int(now_s - client.created)} "
        f"idle={max(0, int(now_s - client.last_active))} flags={flags} db={client.db_index} "
        f"sub={fields['sub']} psub={fields['psub']} ssub={fields['ssub']} multi={fields['multi']} "
        f"qbuf={received} qbuf-free=0 argv-mem=0 multi-mem={fields['multi-mem']} "
        f"rbs={unsent} rbp={max(unsent, client.largest_write)} obl={unsent} oll=0 omem=0 "
        f"tot-mem={received + unsent} events=r cmd={command} "
        f"user={decode_text(client.user)} redir={fields['redir']} resp={client.proto} "
        f"lib-name={decode_text(client.lib_name)} lib-ver={decode_text(client.lib_version)}"
    )
    return text.encode("utf-8", "surrogateescape")
