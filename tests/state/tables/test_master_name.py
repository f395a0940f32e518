"""The sample of the master's name, for `test_tables`. The tests of migration cover its use."""


def sample() -> bytes:
    return b"orders"
