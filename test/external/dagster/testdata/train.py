"""Prints each shard that the task has received, and saves a model."""

import os
import pathlib

for shard in pathlib.Path(os.environ["LLMOS_INPUTS"], "tokens").iterdir():
    print("read", shard.read_text())
pathlib.Path("model").write_text("weights of " + os.environ["LLMOS_JOB_ID"])
