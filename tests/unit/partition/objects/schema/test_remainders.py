"""What a rollback keeps in an object for the next update."""

import pytest

from partition.objects.schema.remainders import REMAINDERS, take_remainders


@pytest.mark.parametrize("garbled", [b"\xc1", "a string", None])
def test_remainders_that_a_migration_has_garbled_are_dropped(garbled):
    fields = {"gold": 5, REMAINDERS: garbled}
    assert take_remainders(fields) == {}
    assert fields == {"gold": 5}
