"""Prints the model."""

import os
import pathlib

print("evaluated", pathlib.Path(os.environ["LLMOS_INPUTS"], "model", "model").read_text())
