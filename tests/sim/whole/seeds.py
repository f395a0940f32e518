"""The seeds that have failed, from `failed_seeds.txt`."""

from pathlib import Path
from typing import Final

FILE: Final = Path(__file__).parent / "failed_seeds.txt"
_LINES: Final = [words for line in FILE.read_text().splitlines() if (words := line.split("#")[0].split())]

FAILED: Final = [int(words[0]) for words in _LINES]
PLAIN: Final = frozenset(int(words[0]) for words in _LINES if words[1:] == ["plain"])
"""Seeds that failed before thresholds and workloads were drawn. They draw neither, to keep their meaning."""
EARLY: Final = frozenset(FAILED[: FAILED.index(593483974343) + 1])
"""Seeds that failed before runs had a proxy or an archive. A later seed needs them to repeat its fault."""
UNATTENDED: Final = frozenset(FAILED[: FAILED.index(1030) + 1])
"""Seeds that failed before runs had an administrator, or visitors of loading nodes."""
UNMARKED: Final = frozenset(FAILED[: FAILED.index(391127299528) + 1])
"""Seeds that failed before runs had marked requests."""
WITHOUT_JSON: Final = frozenset(FAILED[: FAILED.index(4700056) + 1])
"""Seeds that failed before runs had JSON documents."""
UNSIZED: Final = frozenset(FAILED[: FAILED.index(391127299528) + 1])
"""Seeds that failed before runs drew the sizes of values and of argument lists."""
UNINDEXED: Final = frozenset(FAILED[: FAILED.index(4700056) + 1])
"""Seeds that failed before runs had search indexes."""
UNRECORDED: Final = frozenset(FAILED[: FAILED.index(4700056) + 1])
"""Seeds that failed before runs had change feeds."""
FEED_HISTORIES: Final = 2_000_000_000_000
"""First of the seeds whose only clients are those of change feeds. Drawn seeds are lower."""
WITHOUT_FIRST_USERS: Final = frozenset(FAILED[: FAILED.index(1010) + 1])
"""Seeds that failed before the settings of the nodes had users."""
WITH_ROOM: Final = frozenset(FAILED[: FAILED.index(5301021) + 1])
"""Seeds that failed before runs drew `knobs.IN_FLIGHT` and `knobs.OF_QUERIES`."""
WITHOUT_HOST_NAMES: Final = frozenset(FAILED[: FAILED.index(2419) + 1])
"""Seeds that failed before the proxy's nodes could have host names, which would change their runs."""
WITHOUT_FORMER_USER: Final = frozenset(FAILED[: FAILED.index(5301021) + 1])
"""Seeds that failed before runs had logins with revoked passwords."""
WITHOUT_WORKERS: Final = frozenset(FAILED[: FAILED.index(5301021) + 1])
"""Seeds that failed before runs had workers that leave."""
WITHOUT_FILTERS: Final = frozenset(FAILED[: FAILED.index(9300005) + 1])
"""Seeds that failed before runs had the clients of `filters` and `restores`, and drew `knobs.LIMITS`."""
UNMOVED: Final = frozenset(FAILED[: FAILED.index(15) + 1])
"""Seeds that failed before all nodes of a run could move to other addresses."""
WITHOUT_MEMORY_LIMITS: Final = frozenset(FAILED[: FAILED.index(960729271054) + 1])
"""Seeds that failed before runs had nodes with limited memory."""
NEVER_HELD: Final = frozenset(FAILED[: FAILED.index(12000113) + 1])
"""Seeds that failed before a signal could arrive outside of a read, and hold the request loop."""
NEVER_CLOSED: Final = frozenset(FAILED[: FAILED.index(77700) + 1])
"""Seeds that failed before the proxy closed applications as it does when it stops."""
WITHOUT_DECAY: Final = frozenset(FAILED[: FAILED.index(15) + 1])
"""Seeds that failed before records of running nodes were damaged."""
WITH_SINGLE_CLOCK_STEPS: Final = frozenset(FAILED[: FAILED.index(15) + 1])
"""Seeds that failed before several clocks were set at once, and before runs drew `knobs.OF_CLOCKS`."""
WITHOUT_FULL_DISKS: Final = frozenset(FAILED[: FAILED.index(15) + 1])
"""Seeds that failed before runs had the troubles of `full_disks`."""
WITHOUT_GROWING_SCRIPTS: Final = frozenset(FAILED[: FAILED.index(2419) + 1])
"""Seeds that failed before a script in its thread could take the last free memory."""
WITHOUT_LOCKS: Final = frozenset(FAILED[: FAILED.index(2419) + 1])
"""Seeds that failed before the applications of the proxy took locks."""
WITHOUT_NODE_LISTENER: Final = frozenset(FAILED[: FAILED.index(2419) + 1])
"""Seeds that failed before runs checked the messages of a subscriber that is connected to a node."""
WITHOUT_SICK_LEADERS: Final = frozenset(FAILED[: FAILED.index(2419) + 1])
"""Seeds that failed before runs had the troubles of `sick_leaders`."""
WITHOUT_DEAD_LINKS: Final = frozenset(FAILED[: FAILED.index(11) + 1])
"""Seeds that failed before a firewall could forget the connections of the proxy."""
WITH_PATIENT_LEADERS: Final = frozenset(FAILED[: FAILED.index(11) + 1])
"""Seeds that failed before runs drew `knobs.OF_WAITS`."""
WITHOUT_FROZEN_VALUES: Final = frozenset(FAILED[: FAILED.index(604574647562) + 1])
"""Seeds that failed before runs drew `knobs.OF_COMPRESSION`."""
WITHOUT_SECRET: Final = frozenset(FAILED[: FAILED.index(11) + 1])
"""Seeds that failed before the nodes could have a cluster secret, and join with it."""
WITHOUT_SLOWNESS: Final = frozenset(FAILED[: FAILED.index(604574647562) + 1])
"""Seeds that failed before the liveness phase had the faults of `slowness`."""
WITHOUT_SECRET_REPLIES: Final = frozenset(FAILED[: FAILED.index(100021) + 1])
"""Seeds that failed before clients sent the requests of `secret_replies`."""
WITHOUT_HELD_WRITES: Final = frozenset(FAILED[: FAILED.index(100109) + 1])
"""Seeds that failed before runs drew `knobs.OF_OUTAGES`, and had `retrying_clients` and a fail-fast port."""
WITHOUT_PAIRS: Final = frozenset(FAILED[: FAILED.index(100109) + 1])
"""Seeds that failed before runs had `outages`, `mass_expiry`, `lost_disks` and the pairs of these."""
WITHOUT_GROWING_READS: Final = frozenset(FAILED[: FAILED.index(30185) + 1])
"""Seeds that failed before the signals of `long_reads` could abort a read for lack of memory."""
WITHOUT_PUBLISHING_TRANSACTIONS: Final = frozenset(FAILED[: FAILED.index(30185) + 1])
"""Seeds that failed before the publisher sent transactions, and before nodes kept their last messages."""
WITHOUT_FAILING_TIMERS: Final = frozenset(FAILED[: FAILED.index(60289) + 1])
"""Seeds that failed before timers raised exceptions, and before a full node could have slow disks."""
WITHOUT_FAILING_PROXY: Final = frozenset(FAILED[: FAILED.index(509) + 1])
"""Seeds that failed before the timers of the proxy raised exceptions."""
WITHOUT_USER_EDITS: Final = frozenset(FAILED[: FAILED.index(93148) + 1])
"""Seeds that failed before the users in the settings were edited."""
NEVER_REPLACED: Final = frozenset(FAILED[: FAILED.index(160161) + 1])
"""Seeds that failed before the proxy passed its clients to a new one."""
WITHOUT_MIXED_SUBSCRIPTIONS: Final = frozenset(FAILED[: FAILED.index(7193) + 1])
"""Seeds that failed before the listener's pipelines had different requests."""
WITHOUT_RETURNS: Final = frozenset(FAILED[: FAILED.index(1690152) + 1])
"""Seeds that failed before runs had `leaving_workers`."""
WITHOUT_BACKLOG: Final = frozenset(FAILED[: FAILED.index(8800024) + 1])
"""Seeds that failed before the last phase could be that of `backlog`."""
WITHOUT_SPARES: Final = frozenset(FAILED[: FAILED.index(8800024) + 1])
"""Seeds that failed before runs had spare followers."""
