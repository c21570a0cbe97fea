"""Uploads the working directory for a submitted function if the nodes do not share that directory."""

from __future__ import annotations

import json
import os
import shutil
import sys
from typing import Any, Dict, Set, Tuple

from ._call_file import WORKER_ARGUMENTS
from ._cli import cli_output, find_binary

# Caches the working directories that the nodes are known to share. Each key consists of the
# directory, the queue, and whether the job requests GPUs.
_shared_workdirs: Set[Tuple[str, str, bool]] = set()


def project_fields(queue: str, gpus: bool, *, in_task: bool) -> Dict[str, Any]:
    """Return the job file fields that make a function run in uploaded code.

    The result is empty if the function can use this process's own Python.
    """
    if in_task:
        return _task_project_fields(queue)
    key = (os.getcwd(), queue, gpus)
    if key in _shared_workdirs:
        return {}
    if shutil.which(find_binary()) is None:
        return {}  # without the CLI, the SDK can still submit a small function over HTTP
    spec = json.loads(cli_output(["prepare-project", "--queue", queue, "--gpus", str(int(gpus))], print_warnings=True))
    role = spec["roles"][0]
    if role["workdir"]:
        _shared_workdirs.add(key)
        return {}
    if not role["inputs"]:
        return {}  # a home directory is not uploaded
    return {**_node_python_fields(), **_input_fields(spec), "env": role.get("env", {})}


def _task_project_fields(queue: str) -> Dict[str, Any]:
    """Return the fields that give a function the current files of this task.

    A job without inputs inherits the code and the environment with which the task started.
    """
    # The path of a built environment can differ in the new task, which must therefore find `python3` in PATH.
    fields = _node_python_fields() if os.environ.get("LLMOS_ENV") == sys.prefix else {}
    if shutil.which(find_binary()) is None:
        return fields  # the servers reject the function if the task's files have changed
    spec = json.loads(cli_output(["prepare-project", "--queue", queue], print_warnings=True))
    return {**fields, **_input_fields(spec)} if spec["roles"][0]["inputs"] else fields


def _node_python_fields() -> Dict[str, Any]:
    return {"command": ["python3", *WORKER_ARGUMENTS], "env": {}}


def _input_fields(spec: Dict[str, Any]) -> Dict[str, Any]:
    """Convert the code and the environment of a prepared job to job file fields."""
    inputs = [
        {"artifact": f"{i['artifact']['name']}@{i['artifact']['version']}", "path": i["path"], "use": i["use"].rpartition("_")[2].lower()}
        for i in spec["roles"][0]["inputs"]
    ]
    fields = {"inputs": inputs, "labels": spec["labels"]}
    if spec["placement"]:
        match = spec["placement"]["where"]["match"]
        fields["where"] = f"{match['key']} = {json.dumps(match['values'][0])}" if match["values"] else f"exists {match['key']}"
    return fields
