"""The program behind `cs` and `cs.cmd`: installs what a command needs into .venv, then runs the command.

* `launch`: the steps of one call.
* `needs`: which extras and game libraries a command line needs.
* `environment`: the layout of .venv, and the stamps that say what it contains.
* `install`: creates .venv and adds extras.
* `pythons`: finds a suitable Python.
* `wheels`: runs pip, and explains its failures.
* `host`: what differs between operating systems.

The package uses only the standard library, and runs on Python 3.9, which is the python3 of macOS.
"""

import sys

REQUIRED_PYTHON = (3, 15)


class InstallError(Exception):
    """The installation cannot continue. The message has the reason and the remedy."""


def say(message: str) -> None:
    print(f"cs: {message}", file=sys.stderr, flush=True)
