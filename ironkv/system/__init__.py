"""What talks to the operating system on behalf of several packages.

The modules know nothing of Raft or Redis, and can be read in any order:

- `clock`: the node's steady clock and the cluster's clock. Other code gets its time from here, so that the
  simulation can replace it.
- `pacing`: the share of the event loop that background work gets beside the clients.
- `cpu_meter`: the share of one core that the process uses.
- `open_files`: the shares of the file descriptors, so that clients cannot take those of Raft and the disk.
- `resolver`: looks up host names and connects to them, also while DNS is slow or down.
- `failures`: keeps the reasons of failed lookups and connections, for the log and the health checks.
- `tls`: TLS contexts and listening ports.
- `certificates`, `x509`: reloading of changed certificates, and their expiry.
- `listening`: opens TCP ports and Unix sockets. `keepalive` sets TCP keepalive.
- `hangup`: whether the peer of a socket has closed it, even behind unread bytes, and has got its output.
- `threads`: ends the work of another thread with an exception.
- `systemd`: notifications for the service manager.
- `cgroups`: the memory that a container or a service manager allows. `heap` returns free pages to
  the system.
- `process_info`: command lines of processes, and which one listens on a port.
- `log_format`: log lines as text or JSON. `log_output` writes them, and never raises.
- `units` and `progress` put numbers into words, for logs and tools.
- `redaction`: keeps passwords out of error messages.
"""
