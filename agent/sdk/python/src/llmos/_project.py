"""Uploads the working directory for a submitted function if the nodes do not share that directory."""

from __future__ import annotations

import json
import os
import shutil
import sys
from typing import Any, Dict, Set, Tuple

from ._call_file import WORKER_ARGUMENTS
from ._cli import cli_output, find_binary, run_cli
from ._error import LlmosError

# Caches the working directories that the nodes are known to share. Each key consists of the
# directory, the queue, and whether the job requests GPUs.
_shared_workdirs: Set[Tuple[str, str, bool]] = set()


def project_fields(queue: str, gpus: bool, *, in_task: bool) -> Dict[str, Any]:
    """Return the job file fields that make a function run in uploaded code.

    The result is empty if the function can use this process's own Python.
    """
    node_python: Dict[str, Any] = {"command": ["python3", *WORKER_ARGUMENTS], "env": {}}
    if in_task:
        # The new job inherits the Python environment that llmos built for this task, but the
        # environment's path can differ. The job must therefore find `python3` in PATH.
        return node_python if os.environ.get("LLMOS_ENV") == sys.prefix else {}
    key = (os.getcwd(), queue, gpus)
    if key in _shared_workdirs:
        return {}
    if shutil.which(find_binary()) is None:
        return {}  # without the CLI, the SDK can still submit a small function over HTTP
    try:
        spec = json.loads(cli_output(["prepare-project", "--queue", queue, "--gpus", str(int(gpus))]))
    except LlmosError:
        if "--gpus" in run_cli(["prepare-project", "--help"]).stdout.partition("Flags:")[2]:
            raise
        spec = {"roles": [{"workdir": key[0]}]}  # a CLI from an earlier release lacks the --gpus flag
    role = spec["roles"][0]
    if role["workdir"]:
        _shared_workdirs.add(key)
        return {}
    if not role["inputs"]:
        return {}  # a home directory is not uploaded
    inputs = [
        {"artifact": f"{i['artifact']['name']}@{i['artifact']['version']}", "path": i["path"], "use": i["use"].rpartition("_")[2].lower()}
        for i in role["inputs"]
    ]
    match = spec["placement"]["where"]["match"]
    where = f"{match['key']} = {json.dumps(match['values'][0])}" if match["values"] else f"exists {match['key']}"
    return {**node_python, "inputs": inputs, "where": where, "labels": spec["labels"]}
