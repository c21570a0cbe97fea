"""Saves a checkpoint after every step, and appends its progress to the file $EVENTS.

The script finishes 3 steps after it has resumed, if the file $EVENTS.finish exists. On SIGTERM, the
script saves one more step and exits with code 0.
"""

import os
import signal
import sys
import time
from pathlib import Path

events = Path(os.environ["EVENTS"])
finish = events.with_name(events.name + ".finish")
out = Path(os.environ["LLMOS_CHECKPOINT_DIR"])
stopping = False


def record(text: str) -> None:
    print(text)
    with events.open("a") as file:
        file.write(text + "\n")


def stop(_signal: int, _frame: object) -> None:
    global stopping
    stopping = True


signal.signal(signal.SIGTERM, stop)
out.mkdir(exist_ok=True)
first = step = max((int(p.read_text()) for p in out.glob("step-*")), default=0)
record(f"start {step}")
while not (first > 0 and step >= first + 3 and finish.exists()):
    time.sleep(0.5)
    last = stopping
    step += 1
    (out / ".tmp").write_text(str(step))
    (out / ".tmp").rename(out / f"step-{step}")
    record(f"saved {step}")
    (out / f"step-{step - 3}").unlink(missing_ok=True)
    if last:
        record(f"stopped {step}")
        sys.exit(0)
record(f"finished {step}")
