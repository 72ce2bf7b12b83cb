"""Usage errors of `object history` and `undo`, which are reported without a cluster."""

import pytest
from click.testing import CliRunner

from connserver.cli import group


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("undo --user ann", "specify --user NAME --since TIME, --area X1,Y1,X2,Y2 --since TIME, or --action"),
        ("undo --area 1,2,3,4", "specify --user NAME --since TIME, --area"),
        ("undo --area 1,2,3,4 --user ann --since 1h", "specify --user NAME --since TIME, --area"),
        ("undo --area 1,2,3 --since 1h", "'1,2,3' is not an area; write two opposite corners"),
        ("undo --area all --since 1h --write-off", "--area takes neither"),
        ("undo --user ann --since 1h --except 00000000000000a1", "with an entity need --area"),
        ("undo --user ann --since soon", "'soon' is not a valid time; use, for example,"),
        ("undo --user ann --since 2999-01-01", "is in the future"),
        ("undo --action 5", "is not a valid UUID"),
    ],
)
def test_mistakes_are_explained(arguments: str, message: str) -> None:
    result = CliRunner().invoke(group, arguments.split(), obj={})
    assert result.exit_code == 2 and message in result.output, result.output
