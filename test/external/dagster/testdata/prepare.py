"""Writes one shard. Index 7 fails in the first array."""

import os
import pathlib
import sys

index = int(os.environ["LLMOS_ARRAY_INDEX"])
if os.environ["LLMOS_JOB_ID"] == "prepare-1_7":
    sys.exit("the shard is broken")
pathlib.Path("out").mkdir()
pathlib.Path(f"out/shard-{index:02}").write_text(f"tokens-{index:02}")
