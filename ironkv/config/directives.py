"""Translates the directives of Redis 8 and Valkey 9, from a redis.conf or the command line, into settings.

Each directive either becomes a setting, is ignored, or is refused. A directive is refused if it is unknown,
or if ignoring it would change the node's safety or behaviour. Every setting of IronKV can also be given as a
directive under its own name, as in `raft.priority 1` or `--http.port 0`.
"""

import difflib
import hashlib
import os
import re
from collections.abc import Sequence
from typing import Final

from ironkv.config.parameters import (
    ALIASES,
    DATABASES,
    PARAMETERS,
    InvalidParameter,
    MemoryShare,
    parse_integer,
)
from ironkv.config.redis_conf import Directive, line_of, working_directory
from ironkv.config.settings import Settings
from ironkv.config.validation import Layer, keys, nest
from ironkv.hooks.registry import MODULES
from ironkv.system.redaction import without_secrets
from ironkv.system.user_input import InputError, expanded

NO_EFFECT: Final = {
    "Every write is on disk before its reply, and snapshots follow the `snapshot` settings": """
        save appendonly appendfsync appendfilename appenddirname dbfilename stop-writes-on-bgsave-error
        rdbcompression rdbchecksum rdb-del-sync-files rdb-save-incremental-fsync rdb-version-check
        no-appendfsync-on-rewrite auto-aof-rewrite-percentage auto-aof-rewrite-min-size aof-load-truncated
        aof-load-corrupt-tail-max-size aof-use-rdb-preamble aof-timestamp-enabled
        aof-rewrite-incremental-fsync shutdown-on-sigint shutdown-on-sigterm shutdown-timeout""",
    "Raft replicates the data": """
        masterauth masteruser primaryauth primaryuser repl-backlog-size repl-backlog-ttl
        repl-disable-tcp-nodelay repl-diskless-load repl-diskless-sync repl-diskless-sync-delay
        repl-diskless-sync-max-replicas repl-mptcp repl-ping-replica-period repl-timeout
        replica-announce-ip replica-announce-port replica-announced replica-full-sync-buffer-limit
        replica-ignore-disk-write-errors replica-ignore-maxmemory replica-lazy-flush replica-priority
        replica-read-only replica-serve-stale-data min-replicas-max-lag propagation-error-behavior
        dual-channel-replication-enabled availability-zone""",
    "They concern only Redis Cluster": """
        cluster-allow-pubsubshard-when-down cluster-allow-reads-when-down cluster-allow-replica-migration
        cluster-announce-bus-port cluster-announce-client-ipv4 cluster-announce-client-ipv6
        cluster-announce-client-port cluster-announce-client-tls-port cluster-announce-hostname
        cluster-announce-human-nodename cluster-announce-ip cluster-announce-port
        cluster-announce-tls-port cluster-blacklist-ttl cluster-compatibility-sample-ratio
        cluster-config-file cluster-config-save-behavior cluster-databases cluster-link-sendbuf-limit
        cluster-manual-failover-timeout cluster-migration-barrier cluster-node-timeout cluster-port
        cluster-preferred-endpoint-type cluster-replica-no-failover cluster-replica-validity-factor
        cluster-require-full-coverage cluster-slot-migration-handoff-max-lag-bytes
        cluster-slot-migration-log-max-len cluster-slot-migration-write-pause-timeout
        cluster-slot-stats-enabled slot-migration-max-failover-repl-bytes""",
    "The node stays in the foreground, and notifies systemd if systemd has started it": """
        daemonize supervised always-show-logo set-proc-title proc-title-template syslog-enabled
        syslog-facility syslog-ident crash-log-enabled crash-memcheck-enabled hide-user-data-from-log
        ignore-warnings log-format log-timestamp-format oom-score-adj oom-score-adj-values""",
    "Encoding limits belong to the whole cluster; `CONFIG SET` changes them permanently": """
        hash-max-listpack-entries hash-max-listpack-value hll-sparse-max-bytes list-compress-depth
        list-max-listpack-size list-max-ziplist-entries list-max-ziplist-value set-max-intset-entries
        set-max-listpack-entries set-max-listpack-value stream-node-max-bytes stream-node-max-entries
        zset-max-listpack-entries zset-max-listpack-value""",
    "They tune parts of Redis that IronKV does not have": """
        activedefrag active-defrag-cycle-max active-defrag-cycle-min active-defrag-cycle-us
        active-defrag-ignore-bytes active-defrag-max-scan-fields active-defrag-threshold-lower
        active-defrag-threshold-upper active-expire-effort activerehashing hz dynamic-hz io-threads
        io-threads-do-reads events-per-io-thread jemalloc-bg-thread disable-thp lazyfree-lazy-eviction
        lazyfree-lazy-expire lazyfree-lazy-server-del lazyfree-lazy-user-del lazyfree-lazy-user-flush
        maxmemory-eviction-tenacity tcp-backlog mptcp max-new-connections-per-cycle
        max-new-tls-connections-per-cycle lookahead prefetch-batch-max-size server-cpulist bio-cpulist
        bgsave-cpulist aof-rewrite-cpulist latency-tracking latency-tracking-info-percentiles
        key-memory-histograms slowlog-entry-max-argc slowlog-entry-max-string-len lua-replicate-commands
        hash-seed extended-redis-compatibility array-slice-size array-sparse-kmax array-sparse-kmin
        stream-idmp-duration stream-idmp-maxsize vset-force-single-threaded-execution rdma-bind
        rdma-completion-vector rdma-rx-size tls-auto-reload-interval tls-prefer-server-ciphers
        tls-session-cache-size tls-session-cache-timeout tls-session-caching
        backupdirname backup-sealed-ttl hash-min-template-entries hash-max-template-entries
        hash-rdb-load-min-template-entries hash-rdb-load-max-template-entries
        hash-rdb-load-template-disassembly-threshold""",
    "They tune parts of Redis's query engine that IronKV does not have": """
        search-bg-index-sleep-duration-us search-bg-index-sleep-gap search-bm25std-tanh-factor
        search-conn-per-shard search-connect-timeout search-cursor-reply-threshold
        search-disk-buffer-percentage search-enable-unstable-features search-fork-gc-clean-numeric-empty-nodes
        search-fork-gc-clean-threshold search-fork-gc-retry-interval search-fork-gc-run-interval
        search-fork-gc-sleep-before-exit search-friso-ini search-gc-policy search-gc-scan-size
        search-indexer-yield-every-ops search-io-threads search-max-doctablesize search-min-operation-workers
        search-min-phonetic-term-len search-mt-mode search-no-gc search-no-mem-pools
        search-partial-indexed-docs search-raw-docid-encoding search-threads search-tiered-hnsw-buffer-limit
        search-topology-validation-timeout search-union-iterator-heap search-vss-max-resize search-workers
        search-workers-priority-bias-threshold search-_bg-index-mem-pct-thr search-_bg-index-oom-pause-time
        search-_fallback-to-main-thread-when-block-client-unavailable search-_free-resource-on-thread
        search-_info-on-zero-indexes search-_max-trim-delay-ms search-_min-trim-delay-ms
        search-_numeric-compress search-_numeric-ranges-parents search-_print-profile-clock
        search-_prioritize-intersect-union-children search-_simulate-in-flex
        search-_trimming-state-check-delay-ms""",
    "A query gives its whole result, or fails at one of IronKV's own limits": """
        search-index-cursor-limit search-max-aggregate-groups search-max-prefix-expansions search-on-oom
        search-on-timeout""",
    "They concern cuckoo filters and time series, which IronKV does not have": """
        cf-bucket-size cf-expansion-factor cf-initial-size cf-max-expansions cf-max-iterations
        ts-chunk-size-bytes ts-compaction-policy ts-duplicate-policy ts-encoding ts-ignore-max-time-diff
        ts-ignore-max-val-diff ts-num-threads ts-retention-policy""",
    "IronKV always takes the safest choice": """
        enable-module-command enable-protected-configs sanitize-dump-payload""",
}
"""Directives that are accepted with any value and ignored, grouped by the reason why they have no effect."""

_CIPHERS: Final = "the node offers the default ciphers of Python's ssl module"
_RESERVE: Final = "create the filter with BF.RESERVE or BF.INSERT"
UNSUPPORTED: Final[dict[str, tuple[tuple[str, ...], str]]] = {
    "replicaof": (("", "no one"), "nodes join a cluster with --join, and `ironkv migrate` copies a Redis"),
    "rename-command": ((), "restrict commands with ACL SETUSER, such as `ACL SETUSER default -flushall`"),
    "loadmodule": ((), "IronKV loads no modules, and MODULE LIST names those that are built in"),
    "sentinel": ((), "every node answers SENTINEL commands itself, so no Sentinel process is needed"),
    "cluster-enabled": (("no",), 'for clients of Redis Cluster, set server.on_follower_write to "redirect"'),
    "min-replicas-to-write": (("0",), "in a cluster, a majority has every write before it is acknowledged"),
    "acl-pubsub-default": (("resetchannels",), "give each user its channels with ACL SETUSER"),
    "locale-collate": (("", "c", "posix"), "strings are compared byte by byte"),
    "bind-source-addr": (("",), "the system chooses the source address of a connection"),
    "socket-mark-id": (("0",), "IronKV does not set SO_MARK on sockets"),
    "unixsocketgroup": (("",), "the socket has the group of the node, or of a directory with the setgid bit"),
    "import-mode": (("no",), "use `ironkv migrate` or `ironkv import`"),
    "preload-file": (("",), "load the file with `ironkv import`"),
    "rdma-port": (("0",), "IronKV has no RDMA"),
    "tls-ca-cert-dir": (("",), "put the certificates into one file, and name it in tls-ca-cert-file"),
    "tls-key-file-pass": (("",), "the key must not be encrypted"),
    "tls-client-key-file-pass": (("",), "the key must not be encrypted"),
    "tls-ciphers": (("",), _CIPHERS),
    "tls-ciphersuites": (("",), _CIPHERS),
    "tls-dh-params-file": (("",), _CIPHERS),
    "tls-expected-peer-name": (("",), "nodes check certificates against cluster.nodes"),
    "tls-auth-clients-user": (("off",), "clients log in with AUTH"),
    "search-cursor-max-idle": (("300000",), "an idle cursor expires after 300,000 ms, or its MAXIDLE"),
    "search-default-scorer": (("bm25std",), "the default is BM25STD, and a query may name its own SCORER"),
    "search-ext-load": (("",), "search has no extensions"),
    "search-min-prefix": (("2",), "a prefix query always needs at least 2 bytes"),
    "search-min-stem-len": (("4",), "words of 4 bytes or more are always stemmed"),
    "search-monitor-expiration": (("yes",), "a query never finds an expired key or field"),
    "search-multi-text-slop": (("100",), "a phrase never matches across the values of an array"),
    "bf-error-rate": (("0.01",), f"for another error rate than 0.01, {_RESERVE}"),
    "bf-expansion-factor": (("2",), f"for another expansion than 2, {_RESERVE}"),
    "bf-initial-size": (("100",), f"for another capacity than 100, {_RESERVE}"),
}
"""Directives that are refused unless their value makes Redis behave as IronKV does.

Each name maps to the accepted values, and to the advice that is printed for any other value.
"""

MODULE_OPTIONS: Final = {
    "ERROR_RATE": "bf-error-rate",
    "EXTLOAD": "search-ext-load",
    "FORKGC_SLEEP_BEFORE_EXIT": "search-fork-gc-sleep-before-exit",
    "FRISOINI": "search-friso-ini",
    "GCSCANSIZE": "search-gc-scan-size",
    "INITIAL_SIZE": "bf-initial-size",
    "MAXAGGREGATERESULTS": "search-max-aggregate-results",
    "MAXDOCTABLESIZE": "search-max-doctablesize",
    "MAXPREFIXEXPANSIONS": "search-max-prefix-expansions",
    "MAXEXPANSIONS": "search-max-prefix-expansions",
    "MAXSEARCHRESULTS": "search-max-search-results",
    "MINPREFIX": "search-min-prefix",
    "MINSTEMLEN": "search-min-stem-len",
    "NOGC": "search-no-gc",
    "PRIVILEGED_THREADS_NUM": "search-workers-priority-bias-threshold",
    "SEARCH_THREADS": "search-threads",
    "WORKER_THREADS": "search-workers",
}
"""The directive for each option of `loadmodule` or FT.CONFIG whose name does not follow the usual pattern."""

FLAGS: Final = {
    "node-id": "node.id",
    "data-dir": "node.data_dir",
    "cluster-port": "cluster.port",
    "join": "cluster.join",
    "recover-snapshot": "snapshot.load_index",
    "log-level": "log.level",
    "override": "node.override",
}
"""Short flags for settings of IronKV."""
PATHS: Final = (
    "aclfile",
    "logfile",
    "pidfile",
    "unixsocket",
    "tls-cert-file",
    "tls-key-file",
    "tls-client-cert-file",
    "tls-client-key-file",
    "tls-ca-cert-file",
)
"""Directives whose relative paths begin at `dir`."""

_IGNORED: Final = frozenset(" ".join(NO_EFFECT.values()).split())
_SEVERAL_VALUES: Final = ("bind", "client-output-buffer-limit", "tls-protocols")
_UNRESTRICTED: Final = frozenset({"on", "~*", "&*", "+@all"})


def canonical(name: str) -> str:
    """Return the current name of a directive, which may be given under an older one."""
    if "." in name:
        return name
    if name.endswith("_cpulist"):
        return name.replace("_", "-")
    return ALIASES.get(name) or name.replace("slave", "replica")


def directive_of_option(option: str) -> str | None:
    """Return the directive for an option of a module, such as search-on-timeout for ON_TIMEOUT, or None."""
    name = option[:1].lower() + option[1:].lower().replace("_", "-")
    for directive in (MODULE_OPTIONS.get(option.upper(), ""), f"search-{name}", name):
        is_known = directive in PARAMETERS or directive in _IGNORED or directive in UNSUPPORTED
        if is_known and directive.startswith(("search-", "bf-", "cf-")):
            return directive
    return None


def settings_of_option(directive: str, text: str) -> dict[str, object]:
    """Return the settings for an option of a Redis module, such as ON_TIMEOUT, with the value `text`.

    `directive` is the option's name as a directive, such as `search-on-timeout` (`directive_of_option`). The
    result is empty if the directive has no effect. Raises InvalidParameter if the value is refused.
    """
    if directive in PARAMETERS:
        return PARAMETERS[directive].changes(text, Settings())
    if directive in UNSUPPORTED:
        _check_harmless(directive, (text,))
    return {}


class Translation:
    """Translates a list of directives into settings. If a directive is repeated, the last one counts."""

    def __init__(self, directives: list[Directive]) -> None:
        self.problems: list[str] = []
        """One message for each directive that is refused."""
        self.ignored: dict[str, None] = {}
        """Names of the directives without an effect, in their order."""
        self.changes: dict[Directive, dict[str, object]] = {}
        """Settings of each directive, by `section.key`."""
        self._last = {canonical(each.name): " ".join(each.words) for each in directives}
        self._user_lines: list[str] = []
        self._base = working_directory(directives)
        for position, directive in enumerate(directives):
            try:
                self.changes[directive] = self._translate(directive)
            except InvalidParameter as refused:
                self.problems.append(f"{_place(directive, directives[:position])}: {refused}")
            else:
                if not self.changes[directive]:
                    self.ignored[directive.name] = None
        for directive, changes in self.changes.items():
            if changes:
                self.ignored.pop(directive.name, None)

    def layer(self, directives: Sequence[Directive]) -> Layer:
        """Return the settings of some of the directives."""
        values: dict[str, object] = {}
        sources: dict[str, str] = {}
        for directive in directives:
            for key, value in self.changes.get(directive, {}).items():
                values[key] = value
                sources[key] = sources[key.partition(".")[0]] = directive.source
        return Layer(nest(values), sources)

    def data_files(self) -> tuple[str, ...]:
        """Return the names of the RDB and AOF files that Redis would keep in `dir` with these directives.

        They are in the order in which Redis would try to load them.
        """
        given = self._last.get
        rdb = given("dbfilename", "dump.rdb")
        aof = given("appenddirname", "appendonlydir"), given("appendfilename", "appendonly.aof")
        return (*aof, rdb) if given("appendonly", "").lower() == "yes" else (rdb, *aof)

    def _translate(self, directive: Directive) -> dict[str, object]:
        """Return the settings of a directive; none if it has no effect. Raises InvalidParameter."""
        name = canonical(directive.name)
        text = " ".join(directive.words)
        if not directive.file and name == "cluster":
            if directive.words:
                raise InvalidParameter("takes no value; the settings file comes before all flags")
            return {"cluster.enabled": True}
        if not directive.file and name == "override" and len(directive.words) > 1:
            return {FLAGS[name]: line_of("", *directive.words).decode().lstrip()}
        if not directive.file and name in FLAGS:
            value = _one_value(directive)
            if name == "join":
                value = _without_scheme(value)
            return {FLAGS[name]: value} | ({"cluster.enabled": True} if name == "join" and value else {})
        if name in _IGNORED:
            _check_nothing_swallowed(directive)
            return {}
        if name == "user" and self._is_default_user(directive.words):
            return {}
        if name == "user":
            return self._add_user(directive.words)
        if name == "loadmodule" and directive.words and _is_built_in(directive.words[0]):
            return _settings_of_module(directive.words[1:])
        if name in UNSUPPORTED:
            _check_harmless(name, directive.words)
            return {}
        if "." in name:
            return {name: _one_value(directive)}
        if name in PARAMETERS or name in ("requirepass", "databases", "tls-protocols", "tls-replication"):
            return self._settings_of(name, text if name in _SEVERAL_VALUES else _one_value(directive))
        raise InvalidParameter(_unknown(directive))

    def _settings_of(self, name: str, text: str) -> dict[str, object]:
        if name == "requirepass":
            return {"server.requirepass": text}
        if name == "databases":
            if not 1 <= parse_integer(text) <= DATABASES:
                raise InvalidParameter(f"not supported; a node always has {DATABASES} databases")
            return {}
        if name == "tls-replication":
            return {"tls.cluster": text} if text.lower() != "no" else {}
        if name == "tls-protocols":
            return _min_version(text)
        if name in PATHS and text:
            try:
                text = os.path.join(self._base, expanded(text, self._base))
            except InputError as error:
                raise InvalidParameter(str(error)) from None
        parameter = PARAMETERS[name]
        settings = Settings()
        if isinstance(parameter, MemoryShare) and text.endswith("%") and "maxmemory" in self._last:
            settings.change(PARAMETERS["maxmemory"].changes(self._last["maxmemory"], settings))
        return parameter.changes(text, settings)

    def _add_user(self, words: tuple[str, ...]) -> dict[str, object]:
        """Return the setting with all `user` lines so far. Unlike other directives, these add up."""
        if not words:
            raise InvalidParameter("needs a name and rules")
        self._user_lines.append(line_of("user", *words).decode().removeprefix("user "))
        return {"server.users": "\n".join(self._user_lines)}

    def _is_default_user(self, words: tuple[str, ...]) -> bool:
        """Return whether a `user` line just gives the default user all permissions and its usual password.

        The usual password is that of `requirepass`, or `nopass` without one. Redis's CONFIG REWRITE adds such
        a line, which IronKV can ignore.
        """
        password = self._last.get("requirepass", "").encode("utf-8", "surrogateescape")
        login = f"#{hashlib.sha256(password).hexdigest()}" if password else "nopass"
        rules = set(words[1:]) - {"sanitize-payload", "alldbs"}
        return words[:1] == ("default",) and rules == _UNRESTRICTED | {login}


def _check_harmless(name: str, words: Sequence[str]) -> None:
    """Raise InvalidParameter unless `words` is a value that `UNSUPPORTED` accepts for this directive."""
    harmless, advice = UNSUPPORTED[name]
    if not words or " ".join(words).lower() not in harmless:
        raise InvalidParameter(f"not supported; {advice}")


def _settings_of_module(options: Sequence[str]) -> dict[str, object]:
    """Return the settings for the options behind the file of `loadmodule`. Raises InvalidParameter."""
    changes: dict[str, object] = {}
    words = iter(options)
    for option in words:
        if option.startswith("--"):  # Valkey's search module has such flags, for its threads and its log
            break
        directive = directive_of_option(option)
        if directive is None:
            raise InvalidParameter(f"the module has no option {without_secrets(option)}")
        if directive in ("search-no-gc", "search-no-mem-pools"):  # only these have no value
            continue
        try:
            changes |= settings_of_option(directive, next(words, ""))
        except InvalidParameter as refused:
            raise InvalidParameter(f"{option}: {refused}") from None
    return changes


def _place(directive: Directive, earlier: Sequence[Directive]) -> str:
    """Return the name and the location of an invalid directive, for an error message.

    After a `requirepass` without a value, only the location is given: the supposed directive may be the
    password, which has slipped to the next line.
    """
    if not directive.file:
        return without_secrets(directive.source)
    if earlier and earlier[-1].name in ("requirepass", "masterauth") and not earlier[-1].words:
        return directive.source
    return f"{without_secrets(directive.name)} ({directive.source})"


def _check_nothing_swallowed(ignored: Directive) -> None:
    """Raise InvalidParameter if the values of an ignored directive contain another directive or a file name.

    An example is `--save "" requirepass secret`, where two dashes are missing. Without this check, the
    password would be ignored together with `save`, and the node would start without one.
    """
    for word in ignored.words[1:]:
        name = word.lstrip("-").lower().partition("=")[0].partition(" ")[0]
        if name in ("requirepass", "user") or (name in PARAMETERS and name not in _IGNORED):
            raise InvalidParameter(f"{name} is a separate directive, and needs its own line or flag")
        if not ignored.file and word.endswith((".conf", ".toml")):
            raise InvalidParameter("the settings file comes before all flags")


def _without_scheme(address: str) -> str:
    """Return HOST:PORT for that or for a `redis://` URL. Raises InvalidParameter."""
    if "@" in address:
        raise InvalidParameter("takes no user or password; a node joins with cluster.secret")
    return re.sub(r"^(?:redis|valkey)s?://([^/]*)/?[0-9]*$", r"\1", address)


def _is_built_in(path: str) -> bool:
    """Return whether a file is a module that is built in, by its name in Redis or Valkey."""
    name = os.path.basename(path).lower().partition(".")[0].removeprefix("lib")
    return any(name in module.redis_libraries for module in MODULES)


def _one_value(directive: Directive) -> str:
    if len(directive.words) == 1:
        return directive.words[0]
    if not directive.file and directive.words[-1:] and directive.words[-1].endswith((".conf", ".toml")):
        raise InvalidParameter("takes one value; the settings file comes before all flags")
    raise InvalidParameter("takes one value")


def _min_version(protocols: str) -> dict[str, object]:
    """Translate tls-protocols. The node accepts TLS 1.3 in any case, and never a version below 1.2."""
    named = protocols.lower().split()
    lowest = next((each for each in ("TLSv1.2", "TLSv1.3") if each.lower() in named), None)
    if named and lowest is None:
        raise InvalidParameter("not supported; must include TLSv1.2 or TLSv1.3")
    return {"tls.min_version": lowest} if lowest else {}


def _unknown(directive: Directive) -> str:
    """Return the message about an unknown directive, with the one that was probably meant."""
    dashes, what = ("", "directive") if directive.file else ("--", "flag")
    known = [
        *PARAMETERS,
        "requirepass",
        *_IGNORED,
        *(() if directive.file else ("config", "cluster", *FLAGS)),
    ]
    suffix = "." + directive.name.replace("-", "_")
    near = [key for key in keys(Settings) if key.endswith(suffix)]
    near = near or difflib.get_close_matches(directive.name, known, 1, 0.7)
    return f"no such {what}; did you mean {dashes}{near[0]}?" if near else f"no such {what}"
