"""Reports a training script's results to the test, and injects the test's faults.

The test passes its control directory in CONTROL_DIR. No checkpoint is stored in that directory.
"""

import fcntl
import hashlib
import json
import os
import resource
import signal
import sys
from pathlib import Path

STEPS = 60
SAVE_STEPS = 10

CONTROL_DIR = Path(os.environ["CONTROL_DIR"])
ATTEMPT = int(os.environ["LLMOS_EPOCH"])
RANK = int(os.environ["RANK"])


def report(name, value):
    """Appends a record to the test's report file."""
    record = {"attempt": ATTEMPT, "rank": RANK, "name": name, "value": str(value)}
    with open(CONTROL_DIR / "report", "a") as file:
        file.write(json.dumps(record) + "\n")


def digest(weights):
    """Returns a hash of a dictionary of tensors."""
    sha = hashlib.sha256()
    for name in sorted(weights):
        sha.update(weights[name].detach().numpy().tobytes())
    return sha.hexdigest()[:16]


def weight_bytes(model):
    """Returns the size of the model's parameters."""
    return sum(parameter.nbytes for parameter in model.parameters())


def report_entries(step, directory):
    """Reports the checkpoints that rank 0 has between two saves, and at the end."""
    if RANK == 0 and step > SAVE_STEPS and (step % SAVE_STEPS == SAVE_STEPS // 2 or step == STEPS):
        report(f"entries at step {step}", sorted(path.name for path in Path(directory).glob("checkpoint*")))


def end_step(step):
    """Reports a step, and blocks while the test holds the lock for that step."""
    report("step", step)
    lock = CONTROL_DIR / f"pause-{step}"
    if lock.exists():
        with open(lock) as file:
            fcntl.flock(file, fcntl.LOCK_SH)


def should_kill(step):
    """Reports whether this process must die inside the save of this step."""
    return os.environ.get("KILL") == f"attempt={ATTEMPT} rank={RANK} step={step}"


def kill_at_file_size(size):
    """Makes the kernel kill this process in the middle of the first file that exceeds size bytes."""
    signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, size))


def kill_before_rename(name):
    """Kills this process when it is about to rename a file to name."""

    def hook(event, args):
        if event == "os.rename" and os.path.basename(args[1]) == name:
            os.kill(os.getpid(), signal.SIGKILL)

    sys.addaudithook(hook)
