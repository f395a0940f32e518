"""The times after which the proxy holds writes back, and after which an outage begins."""

from ironkv.request_rules.outage import FAILOVER_S, SLOW_COMMIT_S

HELD_MS = 1000 * SLOW_COMMIT_S + 300
OUTAGE_MS = 1000 * FAILOVER_S + 300
