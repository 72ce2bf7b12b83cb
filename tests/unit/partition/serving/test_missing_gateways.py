"""Gateways that do not open a stream in time."""

from partition.serving.gateway_outputs import OPEN_TIMEOUT_S, MissingGateways


def test_each_gateway_has_the_full_time() -> None:
    missing = MissingGateways(0.0)
    assert missing.overdue({1}, set(), 1.0) == set()
    assert missing.overdue({1, 2}, set(), 2.0) == set()
    assert missing.overdue({1, 2}, set(), 1.0 + OPEN_TIMEOUT_S) == {1}
    assert missing.overdue({1, 2}, set(), 2.0 + OPEN_TIMEOUT_S) == {1, 2}


def test_the_timeout_restarts_after_a_connection() -> None:
    missing = MissingGateways(0.0)
    missing.overdue({1}, set(), 1.0)
    missing.overdue({1}, {1}, 2.0)
    assert missing.overdue({1}, set(), 1.0 + OPEN_TIMEOUT_S) == set()
    missing.overdue({7}, set(), 2.0)
    missing.forget(7)
    assert missing.overdue({7}, set(), 2.0 + OPEN_TIMEOUT_S) == set()


def test_sessions_are_checked_once() -> None:
    missing = MissingGateways(5.0)
    assert not missing.must_check_sessions(4.9 + OPEN_TIMEOUT_S)
    assert missing.must_check_sessions(5.0 + OPEN_TIMEOUT_S)
    assert not missing.must_check_sessions(1e9)
