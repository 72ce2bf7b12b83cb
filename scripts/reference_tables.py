"""An alias that earlier releases document."""

import runpy
from pathlib import Path

runpy.run_path(str(Path(__file__).resolve().parent / "generate/reference_tables.py"), run_name=__name__)
