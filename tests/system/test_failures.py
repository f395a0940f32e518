"""The failure log keeps each reason, and logs it at a limited rate."""

import errno

import pytest

from ironkv.system.failures import KEPT_S, LOG_NEW_S, FailureLog, reason_of


def test_a_failure_that_persists_is_logged_rarely(caplog: pytest.LogCaptureFixture) -> None:
    now = 0.0
    failures = FailureLog(lambda: now)
    for step in range(6_001):
        now = step / 10
        failures.add("node2", "refused")
    assert caplog.messages == ["refused"] * 3


def test_changing_reasons_do_not_flood_the_log(caplog: pytest.LogCaptureFixture) -> None:
    now = 0.0
    failures = FailureLog(lambda: now)
    for step in range(600):
        now = step / 10
        failures.add("port", f"stranger\r\n{step}")
        failures.clear("port")
    assert len(caplog.messages) == 60 / LOG_NEW_S
    assert caplog.messages[0] == "stranger 0"


def test_a_failure_is_reported_until_it_is_cleared_or_old() -> None:
    now = 0.0
    failures = FailureLog(lambda: now)
    failures.add("a", "refused")
    failures.add("b", "timed out")
    failures.clear("a")
    now = 2.0
    assert failures.recent() == {"b": ("timed out", 2.0)}
    now = KEPT_S
    assert not failures.recent()


@pytest.mark.parametrize(
    ("error", "words"),
    [
        (TimeoutError(), "timed out"),
        (ConnectionResetError(), "during the TLS handshake"),
        (OSError(errno.ECONNREFUSED, "Connect call failed"), "Connection refused"),
        (OSError(errno.EADDRNOTAVAIL, ""), "no local port is free"),
    ],
)
def test_each_error_has_a_reason(error: OSError, words: str) -> None:
    assert words in reason_of(error)
