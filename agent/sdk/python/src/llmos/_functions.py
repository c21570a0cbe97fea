"""Runs Python functions on the cluster: `llmos.submit` and `llmos.map`."""

from __future__ import annotations

import base64
import itertools
import json
import os
import re
import shutil
import sys
import tempfile
import uuid
import zlib
from datetime import datetime, timezone
from pathlib import Path
from typing import Any, Callable, Dict, Iterable, Iterator, List, Optional, Sequence, Union, overload

from ._api_client import ApiClient, get_client
from ._call_file import CALL_FILE, CALL_INPUT_DIR, INLINE_CALL_VARIABLE, VALUE_FILE, WORKER_ARGUMENTS, Call, function_name, write_call_file
from ._cli import cli_output, find_binary
from ._client import Job
from ._error import LlmosError
from ._project import project_fields

# A call file up to this size, summed over all jobs of the array, is embedded in the job spec. The
# limit is small because every server stores the spec. A larger file is uploaded as an artifact.
_MAX_INLINE_BYTES = 48 << 10
_MAX_ARRAY_SIZE = 10_000  # maximum number of jobs in a job array

Amount = Union[int, float, str, None]


def submit(
    function: Callable[..., Any],
    /,
    *args: Any,
    gpus: Optional[int] = None,
    cpu: Amount = None,
    memory: Optional[str] = None,
    name: Optional[str] = None,
    queue: Optional[str] = None,
    time_limit: Optional[str] = None,
    **kwargs: Any,
) -> Job:
    """Run `function(*args, **kwargs)` on the cluster, and return a `Job` without waiting.

    `Job.result` returns the function's return value::

        job = llmos.submit(train, "data.csv", lr=0.1, gpus=1, memory="16Gi")
        print(job.result())

    This function requires the `cloudpickle` package. If the nodes share your working directory, the call uses your
    current Python environment, which must exist at the same path on the node. Otherwise, the SDK uploads the directory,
    and llmos installs its dependencies.

    The arguments `gpus`, `cpu`, `memory`, `name`, `queue` and `time_limit` configure the job, like the flags of
    `llmos run`. The job gets 1 CPU core by default. Your function never receives these six arguments. If your function
    has its own `name` parameter, for example, submit `functools.partial(f, name="value")`.
    """
    options = _check_options(function, gpus=gpus, cpu=cpu, memory=memory, name=name, queue=queue, time_limit=time_limit)
    return Job(f"{_submit_calls(function, [(args, kwargs)], options)[0]}_0")


def map(  # named after concurrent.futures.Executor.map
    function: Callable[..., Any],
    /,
    *inputs: Iterable[Any],
    gpus: Optional[int] = None,
    cpu: Amount = None,
    memory: Optional[str] = None,
    name: Optional[str] = None,
    queue: Optional[str] = None,
    time_limit: Optional[str] = None,
) -> Results:
    """Run `function` on the cluster once for each input, and return a `Results` sequence without waiting.

    The calls run as one job array, with at most 10,000 inputs. The results are in the order of the inputs::

        for score in llmos.map(evaluate, checkpoints, gpus=1):
            print(score)

    If you pass several iterables, each call receives one item from each iterable, as with the built-in `map`. The
    keyword arguments apply to each call and have the same meaning as in `llmos.submit`. If there are no inputs, the
    sequence is empty and no job is submitted.
    """
    options = _check_options(function, gpus=gpus, cpu=cpu, memory=memory, name=name, queue=queue, time_limit=time_limit)
    bounded_inputs = itertools.islice(zip(*inputs), _MAX_ARRAY_SIZE + 1)  # the inputs may be infinite
    first = next(bounded_inputs, None)
    if first is None:
        return Results("", 0)
    return Results(*_submit_calls(function, ((args, {}) for args in itertools.chain([first], bounded_inputs)), options))


class Results(Sequence[Any]):
    """The return values of `llmos.map`, in the order of the inputs.

    The sequence supports iteration, indexing, slicing and `len`. When you read an item, the SDK waits for the
    corresponding function call and downloads its return value. The SDK downloads the value again each time you read the
    item. If the call raised an exception, reading the item raises that exception.
    """

    def __init__(self, job: str, count: int) -> None:
        self._id = job
        self._count = count

    @property
    def job(self) -> Job:
        """The job array that contains all calls. Use this `Job` to wait for all calls or to stop them.

        An empty sequence has no job array, and raises `LlmosError`.
        """
        if not self._count:
            raise LlmosError("llmos.map submitted no job, because it had no inputs\nhint: use the list `jobs`, which can be empty", 3)
        return Job(self._id)

    def __len__(self) -> int:
        return self._count

    @overload
    def __getitem__(self, i: int) -> Any: ...
    @overload
    def __getitem__(self, i: slice) -> List[Any]: ...
    def __getitem__(self, i: Union[int, slice]) -> Any:
        if isinstance(i, slice):
            return [job.result() for job in self.jobs[i]]
        return self._job_at(range(self._count)[i]).result()

    def __iter__(self) -> Iterator[Any]:
        for i in range(self._count):
            yield self._job_at(i).result()

    @property
    def jobs(self) -> List[Job]:
        """A list with one `Job` for each call."""
        return [self._job_at(i) for i in range(self._count)]

    def _job_at(self, i: int) -> Job:
        return Job(f"{self._id}_{i}")

    def __repr__(self) -> str:
        return f"<{self._count} results of {self._id}>" if self._count else "<0 results>"


def _check_options(function: Callable[..., Any], **options: Any) -> Dict[str, Any]:
    """Return the job options that are not `None`.

    Raise `TypeError` if `function` has a parameter with the name of such an option, because the
    argument could then be meant for either the job or the function.
    """
    import inspect

    options = {key: value for key, value in options.items() if value is not None}
    try:
        parameters = inspect.signature(function).parameters if options else {}
    except (TypeError, ValueError):
        parameters = {}  # a function that is implemented in C may have no signature
    for key in options:
        if key in parameters and parameters[key].kind is not inspect.Parameter.POSITIONAL_ONLY and not hasattr(function, "func"):
            name = function_name(function)
            raise TypeError(
                f"{key} is both an llmos job option and a parameter of {name}; to pass it to the function, use functools.partial({name}, {key}=...)",
            )
    return options


def _submit_calls(function: Callable[..., Any], calls: Iterable[Call], options: Dict[str, Any]) -> "tuple[str, int]":
    """Submit a job array with one job for each call. Return the array's ID and the number of calls."""
    client = get_client()
    with tempfile.TemporaryDirectory(prefix="llmos-") as directory:
        path = Path(directory) / CALL_FILE
        with open(path, "w+b") as file:
            count = write_call_file(file, function, calls)
        if count > _MAX_ARRAY_SIZE:
            raise LlmosError(f"cannot map {function_name(function)} over more than {_MAX_ARRAY_SIZE} inputs\nhint: pass a batch of inputs to each call", 7)
        inherited = _inherited_job_fields(client) if client.uses_agent else {"may": ["submit"]}
        queue = str(options.get("queue") or inherited.get("queue") or _default_queue(client))
        job = {**inherited, "queue": queue, **_build_job_file(options, queue, count)}
        job.update(project_fields(queue, bool(options.get("gpus")), in_task=client.uses_agent))
        inline = base64.b64encode(zlib.compress(path.read_bytes())).decode() if path.stat().st_size * count <= 4 * _MAX_INLINE_BYTES else ""
        if inline and len(inline) * count <= _MAX_INLINE_BYTES:
            job["env"][INLINE_CALL_VARIABLE] = inline
        else:
            pushed = json.loads(cli_output(["data", "push", "-o", "json", "--as-queue", queue, "--queue", queue, str(path), f"{queue}/functions"]))
            job["inputs"] = [*job.get("inputs", []), {"artifact": f"{queue}/functions@{pushed['version']}", "path": CALL_INPUT_DIR}]
        return _post_job(client, job, function_name(function)), count


def _default_queue(client: ApiClient) -> str:
    """Return the queue of a job that names none. Without the CLI, the queue is `default`."""
    if client.uses_agent or shutil.which(find_binary()) is None:
        return "default"
    return cli_output(["context", "queue"]).strip()


def _build_job_file(options: Dict[str, Any], queue: str, count: int) -> Dict[str, Any]:
    """Return the job file fields for a job array that runs `count` calls."""
    job: Dict[str, Any] = {key: options[key] for key in ("name", "queue", "time_limit") if key in options}
    job["resources"] = {"cpu": 1, **{key: options[key] for key in ("gpus", "cpu", "memory") if key in options}}
    job["array"] = count
    job["command"] = [sys.executable or "python3", *WORKER_ARGUMENTS]
    job["env"] = _python_environment()
    # One artifact per day stores all return values. The list of artifacts stays short, and users
    # can easily remove old values.
    job["outputs"] = [{"path": VALUE_FILE, "artifact": f"{queue}/values/{datetime.now(timezone.utc):%Y-%m-%d}"}]
    return job


def _inherited_job_fields(client: ApiClient) -> Dict[str, Any]:
    """Return the queue, image and mounts that a function inherits from the task that submits it.

    The function needs the task's image, because the Python interpreter is in that image.
    """
    spec = client.get_json(f"/jobs/{os.environ['LLMOS_JOB_ID']}?fields=job.spec")["job"]["spec"]
    role: Dict[str, Any] = next((r for r in spec["roles"] if r["name"] == os.environ.get("LLMOS_ROLE")), {})
    fields: Dict[str, Any] = {"queue": spec.get("queue")}
    if role.get("image"):
        fields["image"] = role["image"]
        fields["mounts"] = [f"{m['source']}:{m.get('target') or m['source']}{':ro' * bool(m.get('read_only'))}" for m in role.get("mounts", [])]
    return {key: value for key, value in fields.items() if value}


def _python_environment() -> Dict[str, str]:
    """Return the environment variables that activate this process's Python environment on a node.

    The function uses `sys.prefix`, so it also works if no shell has activated the environment.
    """
    env = {"PATH": f"{os.path.join(sys.prefix, 'bin')}:${{PATH}}"}
    if os.path.isdir(os.path.join(sys.prefix, "conda-meta")):
        env["CONDA_PREFIX"] = sys.prefix
    elif sys.prefix != sys.base_prefix:
        env["VIRTUAL_ENV"] = sys.prefix
    if os.environ.get("PYTHONPATH"):
        env["PYTHONPATH"] = os.pathsep.join(os.path.abspath(p) for p in os.environ["PYTHONPATH"].split(os.pathsep) if p)
    return env


def _post_job(client: ApiClient, job: Dict[str, Any], name: str) -> str:
    file = re.sub(r"[^A-Za-z0-9_-]", "", name) or "function"  # the server derives the job's name from the file name
    headers = {"Content-Type": "application/yaml", "Content-Disposition": f'attachment; filename="{file}.yaml"', "Idempotency-Key": uuid.uuid4().hex}
    response = json.loads(client.request("POST", "/jobs", json.dumps(job).encode(), headers))
    return str(response["job_id"])
