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


@pytest.mark.parametrize(
    "text", ["MARCH1", "Sept-2", "1 Jan", "May 5, 2020", "$5", "(1)", "5 pm", "True", "#N/A"]
)
def test_names_that_look_like_dates_amounts_or_constants_get_an_apostrophe(text: str) -> None:
    assert csv_line([text]) == f'"\'{text}"\n'


@pytest.mark.parametrize("text", ["May", "Marco1", "Truest", "5 amigos", "2026-12-27T09:37:02+00:00"])
def test_similar_text_gets_none(text: str) -> None:
    assert csv_line([text]) == f'"{text}"\n'


def test_other_values_are_unchanged() -> None:
    line = csv_line([-5, 1.5, True, None, "", 'say "hi",\n=1', "7 dwarfs", {"é": [1]}])
    assert line == '-5,1.5,true,,"","say ""hi"",\n=1","7 dwarfs","{""é"": [1]}"\n'
