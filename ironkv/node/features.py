"""Features of a node: builds them, and fixes the order in which they see a request.

A feature, such as transactions or ACL, can intercept requests in two ways. A *gate* checks a request before
it runs, and may reject or delay it. A *wrapper* surrounds the *executor*, which is the function that runs a
command.
"""

from collections.abc import Callable
from typing import Final

from ironkv.features.acl.authorization import Authorizer, Guard
from ironkv.features.acl.commands import AclCommands
from ironkv.features.acl.edited_users import AwaitingRestoredUsers, EditedUsers
from ironkv.features.acl.first_users import AwaitingUsers, FirstUsers
from ironkv.features.acl.protected_mode import ProtectedMode
from ironkv.features.acl.saved_users import UserSaving
from ironkv.features.announcements import Announcements
from ironkv.features.audit.audit import Audit
from ironkv.features.blocking.blocking import Blocking
from ironkv.features.cluster.cluster import ClusterCommands
from ironkv.features.cluster.discovery import NotLoggedIn, OpenDiscovery
from ironkv.features.cluster.founding import Founding
from ironkv.features.cluster.joining import Joining
from ironkv.features.cluster.raft import RaftCommands
from ironkv.features.cluster.roles import Roles
from ironkv.features.cluster.sentinel import Sentinel
from ironkv.features.cluster.standby import Standby
from ironkv.features.cluster.topology import Topology
from ironkv.features.connection_restore import ConnectionRestore
from ironkv.features.forwarding.follower import Forwarding, ReplicaForwarding
from ironkv.features.forwarding.former_leader import OwedByFormerLeader, TriedByFormerLeader
from ironkv.features.forwarding.leader import RemoteConnections
from ironkv.features.health.connection_failures import ConnectionFailures
from ironkv.features.health.exchange import FactsExchange
from ironkv.features.health.last_backup import LastBackup
from ironkv.features.health.proxies import ProxyReports
from ironkv.features.health.recent import RecentPast
from ironkv.features.health.warm_up import WarmUp
from ironkv.features.hot_keys import HotKeys
from ironkv.features.limits.client_memory import ClientMemory
from ironkv.features.limits.rate_limits import RateLimits
from ironkv.features.limits.spared_requests import SparedPace
from ironkv.features.limits.timeouts import Timeouts
from ironkv.features.management.client_list import ClientList
from ironkv.features.management.config import ConfigCommands
from ironkv.features.management.connection_commands import ConnectionCommands
from ironkv.features.management.debug import Debug
from ironkv.features.management.flush_log import FlushLog
from ironkv.features.management.info import Info
from ironkv.features.management.latency import LatencyMonitor
from ironkv.features.management.no_touch import NoTouch
from ironkv.features.management.shutdown import Shutdown
from ironkv.features.management.slowlog import CommandLogs
from ironkv.features.management.snapshots import Snapshots
from ironkv.features.management.sync import Sync
from ironkv.features.memory.expired_first import PausedForExpiredKeys
from ironkv.features.memory.memory import NodeMemory
from ironkv.features.monitor import Monitors
from ironkv.features.notifications import Notifications
from ironkv.features.outages import Outages, PausedForCommit
from ironkv.features.pause import (
    AllPaused,
    Pause,
    PausedForLevel,
    PausedForOldEntries,
    PausedForSuccessor,
    PausedForTransfer,
    WritesPaused,
)
from ironkv.features.proxied_clients import ProxiedClients
from ironkv.features.pubsub.pubsub import PubSub
from ironkv.features.pubsub.subscription_links import SubscriptionLinkCommands
from ironkv.features.pubsub.subscriptions import Subscriptions
from ironkv.features.pubsub.throttle import PublisherThrottle
from ironkv.features.returns.leader import Returns
from ironkv.features.returns.pending import PendingReturns
from ironkv.features.scripts.busy import BusyScript
from ironkv.features.scripts.scripts import Scripts, WantsDebugger
from ironkv.features.sessions.commands import SessionCommands
from ironkv.features.sessions.divided_group import DividedGroup
from ironkv.features.sessions.sessions import SessionManager
from ironkv.features.settings.edited_settings import EditedSettings
from ironkv.features.settings.in_effect import SettingsInEffect
from ironkv.features.tracking.tracked_client import TrackedClient
from ironkv.features.tracking.tracking import Tracking
from ironkv.features.transactions.queue import TransactionQueue
from ironkv.features.transactions.transactions import Transactions
from ironkv.features.wait import Waits
from ironkv.replication.divergence.comparison import ReplicaComparison
from ironkv.replication.divergence.rollbacks import Rollbacks
from ironkv.replication.leadership.automatic_transfer import AutomaticTransfer
from ironkv.replication.members.feature_level import FeatureLevel
from ironkv.replication.members.lineage import Lineage
from ironkv.replication.writes.stuck_writes import StuckWrites
from ironkv.server.loading import LoadingGate
from ironkv.server.server import Server

GATES: Final = (
    SparedPace,  # waits; first, because a later gate may answer the request itself
    TriedByFormerLeader,  # counts this node's attempt
    OwedByFormerLeader,  # waits
    DividedGroup,  # TRYAGAIN
    NotLoggedIn,  # with open discovery: answers SENTINEL
    Guard,  # NOAUTH, NOPERM
    WantsDebugger,  # no scripts after SCRIPT DEBUG
    Subscriptions,  # RESP2: only the commands of subscribers
    LoadingGate,  # LOADING
    BusyScript,  # waits, then BUSY
    AllPaused,  # waits
    PausedForLevel,  # waits
    AwaitingUsers,  # waits
    AwaitingRestoredUsers,  # waits, then TRYAGAIN
    PublisherThrottle,  # waits
    PausedForSuccessor,  # waits; before the queue, which would refuse a command with MISCONF
    PausedForExpiredKeys,  # waits; before the queue, which would refuse a command with OOM
    TransactionQueue,  # QUEUED
    WritesPaused,  # waits
    PausedForTransfer,  # waits
    PausedForOldEntries,  # waits
    PausedForCommit,  # waits
    TrackedClient,  # records the keys of reads
    NoTouch,  # hides reads from eviction
)
"""All checks that a valid request may have to pass before it runs, in the order of Redis's `processCommand`.

A client has only the gates that concern it. Modules insert their own gates (`ModulePart.gates`).
"""

WRAPPERS: Final = (
    Audit,  # first, because each of the others may answer a request without calling the executor
    Forwarding,  # a LOCAL command that only the leader can answer goes there
    ReplicaForwarding,  # in its place in the other modes: only a CONFIG SET that must be logged
    ConfigCommands,  # CONFIG SET waits for changes of users
    ConnectionCommands,  # a login that fails waits until the users are known to be current
    RaftCommands,  # a membership request waits until the client's login is confirmed
)
"""Features that wrap the executors of some commands, outermost first. They run after the gates."""


class Features:
    """All features of the core.

    Each feature is built after the features that it uses. INFO shows the features' fields in the same order.
    """

    def __init__(self, server: Server, stop: Callable[[], None]) -> None:
        """Build the features. `stop` makes the node stop in good order."""
        self.feature_level = FeatureLevel(server.group)
        self.comparison = ReplicaComparison(server.group)
        self.automatic_transfer = AutomaticTransfer(server.group, lambda: self.warm_up.is_active)
        self.lineage = Lineage(server.group)
        self.rollbacks = Rollbacks(server.group)
        self.stuck_writes = StuckWrites(server.group)
        self.info = Info(server)
        # This comes first, so that the others have the cluster's settings when the node begins to serve.
        self.in_effect = SettingsInEffect(server, self.lineage)
        self.edited_settings = EditedSettings(server, self.in_effect)
        self.memory = NodeMemory(server)
        self.rate_limits = RateLimits(server)
        self.timeouts = Timeouts(server)
        self.outages = Outages(server)
        self.client_memory = ClientMemory(server)
        self.hot_keys = HotKeys(server)
        self.monitors = Monitors(server)
        self.pause = Pause(server, self.feature_level)
        self.pubsub = pubsub = PubSub(server)
        self.notifications = Notifications(server, pubsub)
        self.announcements = Announcements(server, pubsub)
        self.tracking = Tracking(server)
        self.authorizer = authorizer = Authorizer(server, self.lineage.restore_id, self.in_effect)
        self.subscription_links = SubscriptionLinkCommands(
            server, pubsub, self.notifications, self.lineage, authorizer
        )
        self.acl = AclCommands(server, authorizer.accounts)
        self.edited_users = EditedUsers(server, authorizer, self.lineage)
        self.first_users = FirstUsers(server, authorizer.accounts, self.edited_users)
        self.user_saving = UserSaving(server, authorizer.accounts, self.first_users)
        self.protected_mode = ProtectedMode(server, authorizer)
        self.scripts = scripts = Scripts(server, authorizer, pubsub, self.monitors)
        self.transactions = transactions = Transactions(server, authorizer, scripts)
        # This comes before Blocking, so that a request group is interrupted before its blocked command gets
        # an error.
        self.sessions = SessionManager(server)
        self.proxies = ProxyReports(server)
        self.session_commands = SessionCommands(server, self.sessions, self.proxies, self.lineage)
        self.returns = Returns(server, self.sessions)
        self.pending_returns = pending_returns = PendingReturns(server.group)
        self.blocking = Blocking(server, authorizer, self.client_memory, self.sessions, pending_returns)
        self.waits = Waits(server)
        self.connection = ConnectionCommands(server, authorizer)
        self.proxied_clients = ProxiedClients(server, authorizer, transactions, self.lineage)
        self.client_list = ClientList(server, authorizer.accounts)
        self.config = ConfigCommands(server, authorizer.accounts, self.in_effect, self.edited_settings)
        self.command_logs = CommandLogs(server)
        self.flush_log = FlushLog(server.group)
        self.latency = LatencyMonitor(server)
        self.debug = Debug(server)
        self.last_backup = LastBackup(server)
        self.snapshots = Snapshots(server, self.comparison, self.lineage, self.last_backup)
        self.sync = Sync(server)
        self.shutdown = Shutdown(server, scripts, stop)
        self.roles = Roles(server)
        self.standby = Standby(server)
        self.recent = RecentPast(server, self.comparison, self.rollbacks)
        self.warm_up = WarmUp(server)
        self.connection_failures = ConnectionFailures(server)
        self.facts = FactsExchange(server, self.info, self.config)
        self.topology = Topology(server, authorizer.accounts)
        self.cluster = ClusterCommands(server, self.topology)
        self.raft = RaftCommands(server)
        self.founding = Founding(server)
        self.joining = Joining(server, authorizer.accounts)
        self.sentinel = Sentinel(server)
        self.discovery = OpenDiscovery(server, authorizer, self.announcements)
        self.forwarding: Forwarding | None = None
        if server.settings.forwards:
            self.forwarding = Forwarding(server, authorizer, transactions, self.config, pending_returns)
        elif server.settings.cluster.enabled:
            ReplicaForwarding(server, self.config, pending_returns)
        self.forwarded = RemoteConnections(server, authorizer, transactions, self.sessions)
        self.audit = Audit(server, authorizer, scripts.runner)
        self.connection_restore = ConnectionRestore(
            server, authorizer, transactions, self.rate_limits, self.audit
        )
