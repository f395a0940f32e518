"""What several files of tests share. No file may import a `test_*.py`, which `test_layers` checks.

Most tests run real code in virtual time. Begin with these files:

    virtual_cluster   real nodes, whose network, clocks and disks the test controls
    virtual_proxy     a real proxy in front of these nodes
    virtual_shards    several such clusters as shards, with `sharded_proxy` in front of them
    write_load        writers for real processes, and the check that no acknowledged write is lost

The first line of each other file says what it has. A simulation or a nightly campaign keeps its parts in its
own folder. The files beside `tests/conftest.py` decide which tests run, and how.
"""
