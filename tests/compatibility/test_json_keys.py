"""Scripts that read `--json` output keep working."""

from __future__ import annotations

import pytest

from tests.compatibility.external_names import missing, recorded
from tests.compatibility.json_keys import json_keys

pytestmark = pytest.mark.integration


def test_commands_print_all_recorded_keys() -> None:
    gone = missing(recorded("json_keys"), json_keys())
    assert not gone, f"tests/compatibility/names/json_keys.txt has keys that must stay: {gone}"
