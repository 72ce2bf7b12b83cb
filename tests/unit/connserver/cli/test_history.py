"""Usage errors of `object history` and `undo`, which are reported without a cluster."""

import pytest
from click.testing import CliRunner

from connserver.cli import group


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("undo --user ann", "specify --user NAME --since TIME, or --action ID"),
        ("undo --user ann --since soon", "'soon' is not a valid time; use, for example,"),
        ("undo --user ann --since 2999-01-01", "is in the future"),
        ("undo --action 5", "is not a valid UUID"),
        ("object history nothing", "'nothing' is not an object id"),
    ],
)
def test_mistakes_are_explained(arguments: str, message: str) -> None:
    result = CliRunner().invoke(group, arguments.split(), obj={})
    assert result.exit_code == 2 and message in result.output, result.output
