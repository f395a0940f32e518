"""The sample of the event classes, for `test_tables`. `test_shared_keyspace_events` has their use."""


def sample() -> str:
    return "AK"
