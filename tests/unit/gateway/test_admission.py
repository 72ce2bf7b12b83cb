"""Token buckets and the counting of connections."""

from __future__ import annotations

import pytest

from connserver.limits import Limits
from connserver.util.addresses import is_limited
from gateway.admission import (
    MAX_REFUSED_CONNECTIONS,
    Admission,
    Allowance,
    ClientRates,
    ConnectionCounts,
    CountedClient,
    address_key,
)
from gateway.connection.forwarded import TrustedProxies

RATES = ClientRates(messages_per_s=10, bytes_per_s=1_000, burst=4)


def test_a_burst_is_allowed_and_then_the_configured_rate() -> None:
    allowance = Allowance(RATES, 0.0)
    for _ in range(40):
        assert allowance.wait_s(RATES) == 0
        allowance.messages -= 1
    assert allowance.wait_s(RATES) == pytest.approx(0.1)
    allowance.refill(RATES, 0.1)
    assert allowance.wait_s(RATES) == 0
    allowance.messages -= 1
    assert allowance.wait_s(RATES) == pytest.approx(0.1)


def test_bytes_over_the_allowance_delay_the_next_message() -> None:
    allowance = Allowance(RATES, 0.0)
    allowance.bytes -= 4_500
    assert allowance.wait_s(RATES) == pytest.approx(0.5)
    allowance.refill(RATES, 0.5)
    assert allowance.wait_s(RATES) == 0


def test_idle_time_never_gives_more_than_the_burst() -> None:
    allowance = Allowance(RATES, 0.0)
    allowance.messages = 0
    allowance.refill(RATES, 1_000_000.0)
    assert (allowance.messages, allowance.bytes) == (40, 4_000)


def test_no_tokens_are_added_while_time_does_not_pass() -> None:
    allowance = Allowance(RATES, 5.0)
    allowance.messages = 0
    allowance.refill(RATES, 5.0)
    allowance.refill(RATES, 4.0)
    assert allowance.messages == 0


def test_connections_of_one_address_are_refused_then_dropped() -> None:
    doors = ConnectionCounts(Limits(connections=10_000, connections_per_address=3))
    assert [doors.admit("1.2.3.4") for _ in range(3)] == [Admission.ADMITTED] * 3
    assert [doors.admit("1.2.3.4") for _ in range(3)] == [Admission.RESUMES] * 3
    assert doors.admit("1.2.3.4") is Admission.REFUSED
    assert doors.admit("1.2.3.5") is Admission.ADMITTED
    for _ in range(MAX_REFUSED_CONNECTIONS - 1):
        assert doors.admit("1.2.3.4") is Admission.REFUSED
    assert doors.admit("1.2.3.4") is Admission.DROPPED
    doors.check_invariants()
    for _ in range(MAX_REFUSED_CONNECTIONS + 4):
        doors.release("1.2.3.4")
    assert doors.admit("1.2.3.4") is Admission.ADMITTED
    doors.check_invariants()


def test_the_total_of_all_addresses_is_limited() -> None:
    doors = ConnectionCounts(Limits(connections=2, connections_per_address=100))
    assert [doors.admit(str(number)) for number in range(3)] == [
        Admission.ADMITTED,
        Admission.ADMITTED,
        Admission.REFUSED,
    ]
    doors.release("0")
    doors.release("1")
    assert doors.admit("9") is Admission.ADMITTED
    doors.check_invariants()


@pytest.mark.parametrize(
    ("host", "counted"),
    [
        ("192.0.2.7", "192.0.2.7"),
        ("2001:db8:1:2:3:4:5:6", "2001:db8:1:2::/64"),
        ("2001:db8:1:2:ffff::1", "2001:db8:1:2::/64"),
        ("::ffff:192.0.2.7", "192.0.2.7"),
        ("fe80::1%eth0", "fe80::/64"),
        ("not:an:address", "not:an:address"),
    ],
)
def test_addresses_of_one_ipv6_subscriber_are_counted_together(host: str, counted: str) -> None:
    assert address_key(host) == counted


def test_each_request_through_a_trusted_proxy_has_its_own_address() -> None:
    counts, proxies = ConnectionCounts(Limits()), TrustedProxies(["10.0.0.1"])
    proxied = CountedClient(counts, proxies, "10.0.0.1", 1, proxy_protocol=False)
    proxied.admit()
    proxied.forwarded([["203.0.113.7"]])
    assert proxied.address([["203.0.113.7"]]) == "203.0.113.7"
    assert proxied.address([["192.0.2.1", "2001:db8::1"]]) == "2001:db8::/64"
    stranger = CountedClient(counts, proxies, "198.51.100.9", 2, proxy_protocol=False)
    assert stranger.address([["203.0.113.7"]]) == "198.51.100.9"


def test_a_client_cannot_pass_for_a_local_proxy_with_a_header_of_its_own() -> None:
    counts, proxies = ConnectionCounts(Limits()), TrustedProxies(["127.0.0.1"])
    client = CountedClient(counts, proxies, "127.0.0.1", 1, proxy_protocol=False)
    assert is_limited(client.address([["203.0.113.7"], ["192.0.2.1"]]))
    assert not is_limited(client.address())
