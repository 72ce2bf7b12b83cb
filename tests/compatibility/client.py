"""Prints the first message that a release's Python client sends, and how it parses a gateway's lines.

Standard input: the lines. Output: the `hello`, then the messages, in JSON. An invalid line ends the program,
as it would end a client's connection.
"""

from __future__ import annotations

import json
import sys

from connserver.client import machine as module
from connserver.client import transports

machine = module.Machine(module.Session(None, None), dict, float)
machine.start(0.0)
print(json.dumps(machine.opened(1, 0.0)[0].message))  # type: ignore[union-attr]  # it is a Send
of = vars(transports)
for line in sys.stdin:
    print(json.dumps(of["decode"](of["Encoding"].JSON, line.encode(), of["REPLY_LIMITS"], require_msg=False)))
