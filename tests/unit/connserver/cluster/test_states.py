"""States are literals only for mypy."""

import pytest
from msgspec import convert

from connserver.cluster import states
from connserver.cluster.messages import ProcessRecord
from connserver.errors import WireError
from connserver.limits import RECORD_TEXT_CHARS
from connserver.protocol.records import pack_record, record_reader, replace


@pytest.mark.parametrize("name", [name for name in states.__annotations__ if name.endswith("Name")])
def test_a_state_of_a_later_release_decodes(name: str) -> None:
    assert convert("hibernating", getattr(states, name)) == "hibernating"


def test_an_unknown_state_in_a_record_is_kept_but_bounded() -> None:
    read, process = record_reader(ProcessRecord), ProcessRecord("n1", "worker", "w", 1, "frozen", 0, "", "")
    assert read(pack_record(process)) == process
    with pytest.raises(WireError):
        read(pack_record(replace(process, state="x" * (RECORD_TEXT_CHARS + 1))))
