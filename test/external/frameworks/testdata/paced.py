"""Runs a training script, and holds it back until the test allows more steps.

Usage: paced.py LIMIT_FILE SCRIPT [ARGUMENT...]

LIMIT_FILE holds a percentage of the script's steps. A rank that reports a later step waits until the test raises the limit.
"""

import runpy
import sys
import time
from pathlib import Path

import llmos

limit_file = Path(sys.argv[1])
report = llmos.report


def report_and_wait(*, step, steps, **values):
    report(step=step, steps=steps, **values)
    while 100 * step > int(limit_file.read_text()) * steps:
        time.sleep(0.01)


llmos.report = report_and_wait
sys.argv = sys.argv[2:]
sys.path[0] = str(Path(sys.argv[0]).resolve().parent)
runpy.run_path(sys.argv[0], run_name="__main__")
