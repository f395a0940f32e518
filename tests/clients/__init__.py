"""Software written for Redis, run unmodified against a cluster of three nodes.

    test_libraries   the programs in `python/` and `node/`, each with libraries and workers from PyPI or npm
    test_redis_cli   redis-cli's tools, and redis-benchmark with all its tests

Each program has its own database, so that they can run in parallel, and checks its own results.
`npm ci --ignore-scripts --prefix tests/clients/node` installs the dependencies of the programs in `node/`.
`tools/redisvl-env` installs redisvl and LangGraph with a Python of their own. `redisvl-env.txt` has their
versions.
"""
