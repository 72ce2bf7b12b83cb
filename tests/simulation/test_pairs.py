"""Pairs of operations pass and repeat exactly, and planted bugs are detected.

The runs have a process of their own, because they fork and need a fixed hash seed.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys

import pytest

from tests.simulation.pairs.mutations import MUTATIONS
from tests.support.source_tree import ROOT

pytestmark = pytest.mark.linux("each case runs in a fork")


def python(*arguments: str, status: int = 0) -> str:
    environment = {**os.environ, "PYTHONHASHSEED": "0"}
    result = subprocess.run(
        [sys.executable, *arguments], cwd=ROOT, env=environment, capture_output=True, text=True
    )
    output = result.stdout + result.stderr
    assert result.returncode == status, re.sub(r".*: passed\n", "", output)
    return output


def pairs(*arguments: str, status: int = 0) -> str:
    return python("scripts/simulate", "--pairs", *arguments, status=status)


def test_a_few_cases() -> None:
    pairs("reload/reload@1/kill*", "reload/reload@0/split0", "reload/check@0/rollback")


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_the_standard_selection() -> None:
    pairs()


@pytest.mark.slow
def test_a_case_repeats_alone_with_a_trace() -> None:
    name = "rollback_canary/check@1/split1/split_now@1"
    trace = pairs(name, "--trace")
    assert "COMMAND split1 held" in trace
    (alone,) = re.findall(rf"{name}, trace \w+", trace)
    assert alone in pairs("*canary/check@1/split1/split_now@1")


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTATIONS)
def test_a_planted_bug_is_detected(name: str) -> None:
    mutation = MUTATIONS[name]
    pairs(mutation.case)
    assert mutation.symptom in pairs(mutation.case, "--mutation", name, status=1)


@pytest.mark.slow
def test_a_name_without_a_case_fails() -> None:
    assert "no case matches" in pairs("reload/typo@0/kill", status=1)


@pytest.mark.parametrize("crash", ["os.kill(os.getpid(), 9)", "os._exit(0)", "1 / 0"])
def test_a_crashed_child_is_a_failure(crash: str) -> None:
    program = (
        f"import os, tests.simulation.pairs.forks as forks; print(forks.in_child(lambda: {crash}).error)"
    )
    assert "has crashed" in python("-c", program)
