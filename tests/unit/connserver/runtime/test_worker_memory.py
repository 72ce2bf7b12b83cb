"""A new game's memory limit comes from the machine that runs it, not from the one that has created it."""

import pytest

from connserver.admin.host.checks.memory import limit_advice
from connserver.config import load_cluster
from connserver.config.serialization import from_text, to_text
from connserver.devtools.scaffold import Game, scaffold
from connserver.errors import ConfigError
from connserver.runtime.worker_memory import worker_memory_mb


@pytest.fixture
def file(tmp_path):
    scaffold(Game(name="vale", gateway_port=9000), tmp_path / "vale")
    return tmp_path / "vale" / "cluster.toml"


@pytest.mark.parametrize(("gibibytes", "limit"), [(1, 256), (2, 448), (8, 1856)])
def test_the_limit_follows_the_machine(file, monkeypatch, gibibytes, limit):
    config = from_text(to_text(load_cluster(file)))
    monkeypatch.setattr("connserver.runtime.worker_memory.total_memory", lambda: (gibibytes << 30, ""))
    assert worker_memory_mb(config) == limit


@pytest.mark.parametrize(
    ("value", "problem"),
    [('"automatic"', "'auto'"), ('"512"', "without quotes"), ("-1", "0"), ("true", "integer")],
)
def test_other_values_are_explained(file, value, problem):
    file.write_text(file.read_text().replace('"auto"', value))
    with pytest.raises(ConfigError, match=f"worker_memory_mb: .*{problem}"):
        load_cluster(file)


@pytest.mark.parametrize(("mebibytes", "is_warned"), [(512, True), (600, True), (800, True), (850, False)])
def test_a_machine_that_is_too_small_for_the_lowest_limit_is_warned(file, monkeypatch, mebibytes, is_warned):
    for module in ("runtime.worker_memory", "admin.host.checks.memory"):
        monkeypatch.setattr(f"connserver.{module}.total_memory", lambda: (mebibytes << 20, "this machine"))
    monkeypatch.setattr("connserver.admin.host.checks.memory.groups_on", lambda *_: [0])
    advice = limit_advice(load_cluster(file))
    assert "Add memory" in advice if is_warned else not advice
