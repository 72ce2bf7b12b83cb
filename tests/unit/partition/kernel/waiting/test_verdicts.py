"""The five families, and the decision that follows a failure."""

import pytest

from partition.kernel.handlers import policies
from partition.kernel.handlers.policies import OnFailure
from partition.kernel.waiting.verdicts import Cause, Verdict, decide


def test_a_policy_has_a_reason_exactly_if_it_departs_from_its_family():
    def rules(policy):
        return (
            policy.family,
            policy.when_blocked,
            policy.on_failure,
            policy.stale_reads,
            policy.follows_timers,
        )

    for name, policy in vars(policies).items():
        if isinstance(policy, policies.Policy):
            assert bool(policy.reason) != (rules(policy) in map(rules, policies.FAMILIES)), name


@pytest.mark.parametrize(("rule", "last"), [(OnFailure.PARK, Verdict.PARK), (OnFailure.RETRY, Verdict.REPLY)])
@pytest.mark.parametrize(
    ("cause", "client_waits", "retries"),
    [
        (Cause.BUG, False, 0),
        (Cause.MEMORY, True, 4),
        (Cause.TIMEOUT, True, 4),
        (Cause.CPU, False, 4),
        (Cause.CPU, True, 1),
    ],
)
def test_verdicts(rule, last, cause, client_waits, retries):
    verdicts = [decide(rule, cause, count, client_waits=client_waits) for count in range(1, 7)]
    assert verdicts == [Verdict.RETRY] * retries + [last] * (6 - retries)
