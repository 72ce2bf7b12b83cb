"""The rule that keeps code that depends on the operating system in `connserver.system`."""

import ast

import pytest

from scripts.generate.platform_names import names
from scripts.lint.lint_platforms import problems


@pytest.mark.parametrize(
    "code",
    [
        "import fcntl",
        "from resource import RUSAGE_THREAD",
        "from os import geteuid",
        "from connserver.system import WINDOWS",
        "signal.SIGKILL",
        "os.O_BINARY",
        "os.kill(pid, 0)",
        "hasattr(socket, 'AF_UNIX')",
        "self._loop.add_signal_handler(2, stop)",
        "Popen(command, start_new_session=True)",
        "Path(f'/proc/{pid}')",
        "path.read_text()",
        "path.open('w')",
        "open(path)",
        "run(command, text=True)",
    ],
)
def test_unportable_code_is_found(code):
    assert len(list(problems(ast.parse(code)))) == 1


def test_portable_code_passes():
    code = "os.getpid(), signal.SIGINT, system.fsync(3), path.read_text('utf-8'), open(path, 'rb')"
    assert not list(problems(ast.parse(code)))


def test_typeshed_knows_what_macos_lacks():
    missing = names("resource", "linux") - names("resource", "darwin")
    assert "RUSAGE_THREAD" in missing and "RUSAGE_SELF" not in missing
