"""Access to the operating system, shared by several packages.

These modules know nothing about Raft or Redis, and can be read in any order:

- `clock`: the monotonic clock and the cluster clock. All other code gets the time from here, so that the
  simulation can replace it.
- `pacing`: how much of the event loop's time background work may take from the clients.
- `resend_timer`: when to repeat a large message, so that copies cannot flood a slow link.
- `cpu_meter`: the fraction of one CPU core that the process uses.
- `open_files`: reserves file descriptors for Raft and the disk, so that clients cannot use them up.
- `resolver`: resolves host names and connects to them, even while DNS is slow or down.
- `failures`: remembers why lookups and connections failed, for the log and the health checks.
- `internal_errors`: records unexpected exceptions, after which a process asks for a restart.
- `tls`: TLS contexts and listening ports. `http_port` serves HTTP on them, with limits for strangers.
- `certificates`, `x509`: reload certificates that have changed, and read their expiry dates.
- `listening`: opens TCP ports and Unix sockets. `keepalive` sets TCP keepalive.
- `hangup`: detects that a peer has closed a socket even if unread bytes remain, and whether the peer has
  received all output. `local_peers` tells whether a peer on this machine has also read it.
- `threads`: aborts the work of another thread by raising an exception in it.
- `child_python`: runs a module in a new Python process, without a fork.
- `systemd`: notifications for the service manager.
- `cgroups`: the memory limit of a container or service. `heap` returns free pages to the system.
- `machine_id`: whether two processes share a machine or a disk.
- `fill`: one scale for how short a node is of memory or of disk space.
- `process_info`: the command lines of processes, and which process listens on a port.
- `log_format`: formats log lines as text or JSON. `log_output` writes them, and never raises.
- `units` and `progress`: format sizes, durations and progress for logs and tools.
- `user_input`: reads text files, passwords and paths as people save and type them. `transit` recognizes a
  data file that was compressed or converted.
- `redaction`: keeps passwords out of error messages.
"""
