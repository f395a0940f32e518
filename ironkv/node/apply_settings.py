"""Applies the settings that a running node has copies of. Other settings are read when they are needed."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from ironkv.commands.costs.model import UNKNOWN
from ironkv.config.settings import LIVE
from ironkv.server.output_limit import OutputLimit
from ironkv.server.rate_limits import Rates
from ironkv.system.cgroups import default_maxmemory_clients

if TYPE_CHECKING:
    from ironkv.node.view import View
    from ironkv.server.dispatch import Dispatch

LIMITS: Final = (
    "limits.maxclients",
    "limits.proto_max_bulk_len",
    "limits.client_query_buffer_limit",
    "limits.max_proposal_bytes",
    "limits.maxmemory_clients",
    "server.tcp_keepalive",
)
RATES: Final = (
    "limits.rate_limit_address_commands",
    "limits.rate_limit_address_bytes",
    "limits.rate_limit_user_commands",
    "limits.rate_limit_user_bytes",
    "limits.rate_limit_burst",
)
PROTECTION: Final = ("server.protected_mode", "limits.acllog_max_len", "server.requirepass")
STATISTICS: Final = ("latency.monitor_threshold_ms", *(name for name in LIVE if name.startswith("slowlog.")))
OUTPUT: Final = ("limits.pubsub_output_hard", "limits.pubsub_output_soft", "limits.pubsub_output_soft_s")


def apply_and_watch(view: View, dispatch: Dispatch) -> None:
    """Apply the settings now, and again whenever one of them changes."""
    settings = view.settings
    limits = settings.limits
    dispatch.closes_if_unknown = settings.server.on_unknown_outcome == "close"

    def set_limits() -> None:
        dispatch.set_limits(
            bulk_max=limits.proto_max_bulk_len,
            request_max=limits.client_query_buffer_limit,
            clients_max=limits.maxclients,
            proposals_max=limits.max_proposal_bytes,
            keepalive_s=settings.server.tcp_keepalive,
        )
        dispatch.client_memory.limit(limits.maxmemory_clients or default_maxmemory_clients())

    def set_output_limit() -> None:
        dispatch.output_limit = OutputLimit(
            limits.pubsub_output_hard, limits.pubsub_output_soft, limits.pubsub_output_soft_s
        )

    def set_notifications() -> None:
        dispatch.notifications.choose(settings.server.notify_keyspace_events)

    def set_rates() -> None:
        rates = Rates(*(settings.value(name) for name in RATES))
        dispatch.rates.choose(rates)
        for connection in dispatch.connections.values():
            connection.advanced_commands = connection.advanced_bytes = 0
        dispatch.rate_limits = dispatch.rates if rates.any else None
        dispatch.is_plain = False

    def set_protection() -> None:
        dispatch.protected = settings.server.protected_mode
        view.accounts.log.maximum = limits.acllog_max_len
        dispatch.authorizer.users_changed()

    def set_log_level() -> None:
        logging.getLogger().setLevel(settings.log.level.upper())

    def set_watched() -> None:
        slowlog = settings.slowlog
        dispatch.command_stats.watch(
            slowlog.log_slower_than, slowlog.max_len, settings.latency.monitor_threshold_ms
        )
        dispatch.command_stats.watch_sizes(
            (slowlog.request_larger_than, slowlog.large_request_max_len),
            (slowlog.reply_larger_than, slowlog.large_reply_max_len),
        )

    def set_thresholds() -> None:
        dispatch.busy.threshold_ms = limits.busy_reply_threshold
        dispatch.tracking.limit(limits.tracking_table_max_keys)

    def set_work_limits() -> None:
        admission = dispatch.admission
        admission.limits.write_ns = 1_000_000 * limits.max_write_work_ms or UNKNOWN
        admission.limits.read_ns = 1_000_000 * limits.max_read_work_ms or UNKNOWN
        admission.forget()

    for names, apply in (
        (("limits.max_write_work_ms", "limits.max_read_work_ms"), set_work_limits),
        (LIMITS, set_limits),
        (PROTECTION, set_protection),
        (RATES, set_rates),
        (OUTPUT, set_output_limit),
        (STATISTICS, set_watched),
        (("limits.busy_reply_threshold", "limits.tracking_table_max_keys"), set_thresholds),
        (("server.notify_keyspace_events",), set_notifications),
    ):
        apply()
        for name in names:
            view.on_setting(name, apply)
    view.on_setting("log.level", set_log_level)
