"""Plugin secrets as people paste and save them."""

from __future__ import annotations

import io
import os
from pathlib import Path

import pytest

from connserver import secret
from connserver.cli.secret_input import read_secret
from connserver.errors import ClusterError

PEM = "-----BEGIN KEY-----\nAAAA\n-----END KEY-----"


def piped(data: bytes) -> str:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(data)))
        return read_secret("PAY", None)


def pasted(text: str) -> str:
    import termios

    keyboard, terminal = os.openpty()

    def paste(prompt: str = "", **options: object) -> None:
        assert bool(termios.tcgetattr(terminal)[3] & termios.ECHO) != bool(prompt)
        if prompt:
            os.write(keyboard, text.encode())

    with os.fdopen(keyboard), os.fdopen(terminal) as stdin, pytest.MonkeyPatch.context() as patch:
        patch.setattr("sys.stdin", stdin)
        patch.setattr("click.echo", paste)
        patch.setattr("connserver.cli.secret_input.PASTE_GAP_S", 0.05)  # the paste is a single write
        return read_secret("PAY", None)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_encodings_and_line_ends(tmp_path: Path, capsys: pytest.CaptureFixture[str], encoding: str) -> None:
    for value in ("sesame", PEM, '{\n  "key": 1\n}', "x" * 8192):
        for line_end in ("\n", "\r\n", "\r"):
            data = f"{value}\n".replace("\n", line_end).encode(encoding)
            (tmp_path / "value").write_bytes(data)
            assert piped(data) == read_secret("PAY", tmp_path / "value") == value
    assert not capsys.readouterr().err


@pytest.mark.parametrize("text", [" sesame \n", PEM, f"\n{PEM}\n", '{\n  "key": 1\n}'])
@pytest.mark.posix("it uses a pseudo-terminal")
def test_the_prompt_reads_a_whole_paste(text: str) -> None:
    assert pasted(text) == text.strip()


@pytest.mark.linux("other terminals block instead of truncating a line")
def test_a_line_that_the_terminal_has_truncated_is_refused() -> None:
    with pytest.raises(ClusterError, match="too long for a terminal"):
        pasted("x" * 5000 + "\n")


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (b"\n", "is empty"),
        (b"\xff", "not UTF-8"),
        (b"\x91\0\xa7\x33", "not UTF-8"),
        (PEM[:24].encode(), "lacks its -----END"),
        pytest.param(b"x" * 9000, "too long", id="long"),
    ],
)
def test_unusable_values_are_refused(content: bytes, problem: str) -> None:
    with pytest.raises(ClusterError, match=problem):
        piped(content)


@pytest.mark.parametrize(
    ("value", "problem"),
    [
        ("ajar ", "space"),
        ("ajar\n", "line break"),
        ('"ajar"', "quotes"),
        ("PAY=ajar", "own name"),
        ("ajar\u200b", "invisible"),
    ],
)
def test_what_may_be_part_of_a_value_is_kept_with_a_warning(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    caplog: pytest.LogCaptureFixture,
    value: str,
    problem: str,
) -> None:
    assert piped(f"{value}\n".encode()) == value
    printed = capsys.readouterr().err
    monkeypatch.setenv("PAY", value)
    assert secret("PAY") == secret("PAY") == value
    (record,) = caplog.records
    for warning in (printed, str(vars(record))):
        assert problem in warning and "ajar" not in warning


@pytest.mark.parametrize("value", [b"\xef\xbb\xbfajar", b"\xff\xfeajar\r"])
@pytest.mark.posix("variables are not bytes on Windows")
def test_a_variable_loses_its_byte_order_mark(monkeypatch: pytest.MonkeyPatch, value: bytes) -> None:
    monkeypatch.setenv("PAY", os.fsdecode(value))
    assert secret("PAY") == "ajar"
