"""What is remembered of refused pages: little, however many there are."""

from __future__ import annotations

from gateway.connection_problems import MAX_ENTRIES, RETENTION_S, ConnectionProblems


def test_advice_stays_while_pages_are_refused() -> None:
    pages = ConnectionProblems()
    for now in (0.0, 400.0):
        pages.add("https://a", "allow a", now)
    assert pages.advice(400.0 + RETENTION_S - 1) == ["allow a"]
    assert pages.advice(400.0 + RETENTION_S) == []


def test_strangers_cannot_fill_the_alerts() -> None:
    pages = ConnectionProblems()
    for number in range(100):
        pages.add(f"https://{number}", f"allow {number}", float(number))
    assert pages.advice(100.0) == [f"allow {number}" for number in range(MAX_ENTRIES)]
    pages.add("https://new", "allow new", RETENTION_S)
    assert "allow new" in pages.advice(RETENTION_S)
