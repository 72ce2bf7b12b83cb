"""Players' text stays text in a CSV export."""

import csv

import pytest

from connserver.admin.sql.csv_format import csv_line


@pytest.mark.parametrize(
    "text",
    ["=1+1", "+1", "-2+3", "@SUM(A1)", "\t=1", "\r=1", "  =1", "\uff1d1", "007", "1e5", "1/2", "12:30"],
)
def test_text_that_a_spreadsheet_would_evaluate_gets_an_apostrophe(text: str) -> None:
    assert list(csv.reader([csv_line([text])])) == [[f"'{text}"]]


def test_other_values_are_unchanged() -> None:
    line = csv_line([-5, 1.5, True, None, "", 'say "hi",\n=1', "7 dwarfs", {"é": [1]}])
    assert line == '-5,1.5,true,,"","say ""hi"",\n=1","7 dwarfs","{""é"": [1]}"\n'
