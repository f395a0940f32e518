"""The option --relay-to of `ironkv proxy`. `modules.migration.proxy` implements the relaying."""

import argparse
import contextlib
import os
from collections.abc import Callable
from typing import TYPE_CHECKING

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import ErrorReply, InvalidReply, info
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.online import connection_options
from ironkv.modules.migration.cli import sentinel_source
from ironkv.modules.migration.cli.sentinel_source import SentinelUrl
from ironkv.modules.migration.client.sentinel_poller import SentinelPoller
from ironkv.modules.migration.client.sentinels import ANSWER_S
from ironkv.modules.migration.state.switch import source_names
from ironkv.system.user_input import secret_in

# Lazy, because the help of `ironkv` need not wait for the command table.
lazy from ironkv.modules.migration.proxy.relay import Relay, RelaySource
lazy from ironkv.proxy.cluster.link import NodeAddress

if TYPE_CHECKING:
    from ironkv.proxy.client.client import MakeSocket
    from ironkv.proxy.cluster.link import ProxyNetwork
    from ironkv.proxy.core import ProxyCore
    from ironkv.proxy.frontend import Frontend, MakeFrontend
    from ironkv.system.certificates import ContextSource


def add_arguments(parser: argparse.ArgumentParser) -> None:
    option = parser.add_argument_group("migration").add_argument
    option(
        "--relay-to", type=sentinel_source.source_url, metavar="SOURCE",
        help="forward all requests to this Redis server until `ironkv migrate --finish`. Use the same URL as "
        "for `ironkv migrate`, but without user and password. `rediss` uses --cacert, --cert and --key",
    )  # fmt: skip
    sentinel_source.add_user_option(option)


def frontend(options: argparse.Namespace) -> MakeFrontend | None:
    """Return the maker of the relay; None without `--relay-to`. Raises Refused, OSError."""
    url: connection_options.Url | SentinelUrl | None = options.relay_to
    if url is None:
        return None
    if url.user or url.password is not None or getattr(url, "database", None) is not None:
        raise WrongUsage(
            "--relay-to takes no login and no database: each client sends its own AUTH and SELECT"
        )
    # --insecure is only for the nodes. The clients' passwords must not go to an unverified server.
    given = argparse.Namespace(**{**vars(options), "tls": url.tls, "insecure": False})
    context = connection_options.context_of(given)
    tls_source = connection_options.context_source(given)
    server: NodeAddress | SentinelPoller
    if isinstance(url, SentinelUrl):
        names = source_names(url.addresses, url.master_name)
        password = secret_in(os.environ, sentinel_source.PASSWORD)
        login = Access(user=options.sentinel_user or "", password=password)
        sentinels = [login.for_node(*address) for address in url.addresses]
        server = SentinelPoller(sentinels, url.master_name, tls_source.make if tls_source else None)
    else:
        names = source_names([(url.host, url.port)])
        server = NodeAddress(url.host, url.port)
        _refuse_redis_cluster(Access(context=context).for_node(url.host, url.port))

    def make(
        make_socket: MakeSocket, proxy: ProxyCore, network: Callable[[ContextSource | None], ProxyNetwork]
    ) -> Frontend:
        if isinstance(server, SentinelPoller):
            server.start()
        return Relay(make_socket, proxy, RelaySource(names, server, network(tls_source)))

    return make


def _refuse_redis_cluster(source: Access) -> None:
    """Raise Refused for a Redis Cluster. If the source does not tell without a login, `migrate` finds out."""
    with contextlib.suppress(OSError, ErrorReply, InvalidReply), source.connect(timeout=ANSWER_S) as client:
        if info(client.call("INFO", "cluster")).get("cluster_enabled") == "1":
            raise Refused("--relay-to does not work with a Redis Cluster")
