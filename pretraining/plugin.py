"""The file that a recipe names in `plugins`. It imports this package, which is not installed."""

import importlib
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))
importlib.import_module("pretraining")
