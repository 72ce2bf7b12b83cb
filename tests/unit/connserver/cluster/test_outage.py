"""Whether the game is down, and what the operator is told."""

import pytest

from connserver.admin.status import history_warning
from connserver.cluster.admin_api.status import Alert, StorageStatus
from connserver.cluster.outage import find_outage, refuse_needed_node
from connserver.cluster.states import PLUGINS_UNLOADABLE
from connserver.errors import ClusterError
from tests.support.status import (
    NODES,
    cluster_status,
    gateway_status,
    group_status,
    node_status,
    process_status,
)

LIBPQ = "This probably means the server terminated abnormally"


def without(*absent, node_state="dead", holder="n1", **group):
    return cluster_status(
        nodes=[node_status(name, node_state if name in absent else "alive") for name in NODES],
        groups=[group_status(0, **{"state": "starting", "is_trimmed": True, **group})],
        storage=StorageStatus(state="down", lag_ops=0, error=LIBPQ, node=holder),
    )


def test_a_game_that_is_served_without_its_database_is_not_down():
    assert find_outage(without("n1", state="ready")) is None


@pytest.mark.parametrize(
    ("status", "cause", "next_step", "needed"),
    [
        (without("n1"), "only the database on n1", "Start n1", ("n1",)),
        (without("n1", checkpoints=["n2"]), "is starting", "Wait", ()),
        (without("n1", loaded=["n2"]), "is starting", "Wait", ()),
        (without("n2", "n3"), "no majority", "Start n2 or n3", ("n2", "n3")),
        (without("n2", "n3", node_state="unreachable"), "cannot reach", "may be serving", ("n2", "n3")),
        (without("n2", "n3", node_state="refused"), "cannot form", "node-refused", ("n2", "n3")),
        (without(needs_recovery=True), "lost its logs", "recover --all", ()),
        (without("n3", holder=""), "from PostgreSQL", "Make its database available", ("n3",)),
        (without(state="unavailable", checkpoints=["n2"]), "no worker", "logs", ()),
    ],
)
def test_cause_next_step_and_needed_disks(status, cause, next_step, needed):
    outage = find_outage(status)
    assert cause in outage.cause
    assert next_step in outage.next_step
    assert outage.needed_nodes == needed
    assert outage.may_pass == (next_step == "Wait")


def test_plugins_that_no_worker_can_load_are_not_worth_waiting_for():
    worker = process_status("w-n1-0", state="starting", reason="main.py:3: …", reason_code=PLUGINS_UNLOADABLE)
    outage = find_outage(cluster_status(groups=[group_status(0, state="starting")], processes=[worker]))
    assert "can load the plugins" in outage.cause and not outage.may_pass


def test_the_error_of_a_library_comes_last():
    assert str(find_outage(without(holder=""))).endswith(f"`cs-cluster restore`. Details: {LIBPQ}.")


def test_a_group_that_needs_the_operator_is_named_before_one_that_is_starting():
    lost = group_status(2, state="unavailable", needs_recovery=True)
    status = cluster_status(groups=[group_status(0), group_status(1, state="starting"), lost])
    assert str(find_outage(status)).startswith("The game is down for some players: group 2")


def test_served_groups_are_useless_with_a_full_log_or_without_gateways():
    full = Alert("", "critical", "Free up disk space.", "storage", "log-full")
    assert find_outage(cluster_status(alerts=[full])).next_step == "Free up disk space"
    failed = [process_status("gw-n1-0", role="gateway", state="failed")]
    assert "no gateway" in find_outage(cluster_status(processes=failed)).cause
    assert find_outage(cluster_status(processes=failed, gateways=[gateway_status("gw-n2-0")])) is None


def test_only_a_needed_node_is_refused():
    refuse_needed_node(without("n1"), "n2")
    with pytest.raises(ClusterError, match="Do not reinstall or replace n1"):
        refuse_needed_node(without("n1"), "n1")


def test_giving_up_an_absent_holder_warns_of_its_history():
    assert "start n1 first" in history_warning(without("n1", state="ready"), "n1")
    assert not history_warning(without("n2", state="ready"), "n2")
    assert not history_warning(without(state="ready"), "n1")
