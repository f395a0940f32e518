"""The sample of the master's name, for `test_tables`. `modules/migration/node/test_failovers` tests its use."""


def sample() -> bytes:
    return b"orders"
