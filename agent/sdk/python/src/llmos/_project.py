"""Sends the working directory with a function if the nodes do not share it."""

from __future__ import annotations

import json
import os
import shutil
import sys
from typing import Any, Dict, Set, Tuple

from ._error import LlmosError
from ._packing import WORKER_ARGUMENTS
from ._program import call, checked, program

# The working directories, with queue and GPU use, that the nodes are known to share.
_shared: Set[Tuple[str, str, bool]] = set()


def project_fields(queue: str, gpus: bool, *, in_task: bool) -> Dict[str, Any]:
    """Return the job file fields that make a function run in uploaded code.

    The result is empty if the function can use this process's own Python.
    """
    node_python: Dict[str, Any] = {"command": ["python3", *WORKER_ARGUMENTS], "env": {}}
    if in_task:
        # The new job inherits a built environment, but at another path.
        return node_python if os.environ.get("LLMOS_ENV") == sys.prefix else {}
    key = (os.getcwd(), queue, gpus)
    if key in _shared:
        return {}
    if shutil.which(program()) is None:
        return {}  # a small function needs no llmos binary
    try:
        spec = json.loads(checked(["prepare-project", "--queue", queue, "--gpus", str(int(gpus))]))
    except LlmosError:
        if "--gpus" in call(["prepare-project", "--help"]).stdout.partition("Flags:")[2]:
            raise
        spec = {"roles": [{"workdir": key[0]}]}  # the binary is from an earlier release
    role = spec["roles"][0]
    if role["workdir"]:
        _shared.add(key)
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
