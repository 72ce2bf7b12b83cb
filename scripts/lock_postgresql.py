"""An alias that earlier releases document."""

import runpy
from pathlib import Path

runpy.run_path(str(Path(__file__).resolve().parent / "generate/lock_programs.py"), run_name=__name__)
