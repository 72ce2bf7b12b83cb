"""The entry point of a host's storage process.

It is a separate process so that storage cannot block the supervisor, and because the kernel kills the
embedded server when the thread that started it exits.
"""

from __future__ import annotations

import asyncio

from connserver.runtime.process import ProcessOptions, run_spawned
from connserver.storage.replacement import fails_over
from connserver.supervisor.shared_storage import SharedStorageProcess
from connserver.supervisor.storage_loop import StorageProcess
from connserver.system.event_loop import new_standard_loop


def main(options: ProcessOptions) -> int:
    """Run the storage process; returns its exit status."""
    process = SharedStorageProcess if fails_over(options.config) else StorageProcess
    with asyncio.Runner(loop_factory=new_standard_loop) as runner:
        return runner.run(process(runner.get_loop(), options).run())


if __name__ == "__main__":
    run_spawned(main)
