"""Code for administration tools, which see a cluster from outside: through its ports, processes and files.

    client      a small blocking Redis client, and the search for a leader
    local       nodes on this machine: their files, processes and status
    diagnosis   the findings of `ironkv doctor` and of the console

The programs in `cli` and the fixtures in `testing` are built from these parts.
"""
