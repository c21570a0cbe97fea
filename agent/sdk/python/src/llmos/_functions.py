"""Functions that run on the cluster, and their values."""

from __future__ import annotations

import base64
import itertools
import json
import os
import re
import sys
import tempfile
import uuid
import zlib
from datetime import datetime, timezone
from pathlib import Path
from typing import Any, Callable, Dict, Iterable, Iterator, List, Optional, Sequence, Union, overload

from ._client import Job
from ._error import LlmosError
from ._packing import FILE, FOLDER, SHORT, VALUE_FILE, WORKER_ARGUMENTS, Call, name_of, pack
from ._program import checked
from ._project import project_fields
from ._servers import Servers, found

_SHORT_BYTES = 48 << 10  # of a job with its copies: what is sent in its description, which every server keeps
_COPIES_MOST = 10_000  # of an array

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

    This function requires the `cloudpickle` package. The remote call uses your current Python environment, which must
    exist at the same path on the node. The call runs in your current directory if the node has that directory.

    The arguments `gpus`, `cpu`, `memory`, `name`, `queue` and `time_limit` configure the job, like the flags of
    `llmos run`. The job gets 1 CPU core by default. Your function never receives these six arguments. If your function
    has its own `name` parameter, for example, submit `functools.partial(f, name="value")`.
    """
    options = _options(function, gpus=gpus, cpu=cpu, memory=memory, name=name, queue=queue, time_limit=time_limit)
    return Job(f"{_start(function, [(args, kwargs)], options)[0]}_0")


def map(  # as concurrent.futures calls it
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
    options = _options(function, gpus=gpus, cpu=cpu, memory=memory, name=name, queue=queue, time_limit=time_limit)
    some = itertools.islice(zip(*inputs), _COPIES_MOST + 1)  # there may be no end of them
    first = next(some, None)
    if first is None:
        return Results("", 0)
    return Results(*_start(function, ((one, {}) for one in itertools.chain([first], some)), options))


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
        return self._one(range(self._count)[i]).result()

    def __iter__(self) -> Iterator[Any]:
        for i in range(self._count):
            yield self._one(i).result()

    @property
    def jobs(self) -> List[Job]:
        """A list with one `Job` for each call."""
        return [self._one(i) for i in range(self._count)]

    def _one(self, i: int) -> Job:
        return Job(f"{self._id}_{i}")

    def __repr__(self) -> str:
        return f"<{self._count} results of {self._id}>" if self._count else "<0 results>"


def _options(function: Callable[..., Any], **given: Any) -> Dict[str, Any]:
    """What was given, unless the function has an argument of that name: nobody could tell whose it is."""
    import inspect

    given = {word: value for word, value in given.items() if value is not None}
    try:
        own = inspect.signature(function).parameters if given else {}
    except (TypeError, ValueError):
        own = {}  # of a function in C
    for word in given:
        if word in own and own[word].kind is not inspect.Parameter.POSITIONAL_ONLY and not hasattr(function, "func"):
            called = name_of(function)
            raise TypeError(
                f"{word} is both an llmos job option and a parameter of {called}; to pass it to the function, use functools.partial({called}, {word}=...)",
            )
    return given


def _start(function: Callable[..., Any], calls: Iterable[Call], options: Dict[str, Any]) -> "tuple[str, int]":
    """Submits an array with a copy for each call."""
    servers = found()
    with tempfile.TemporaryDirectory(prefix="llmos-") as folder:
        path = Path(folder) / FILE
        with open(path, "w+b") as to:
            count = pack(to, function, calls)
        if count > _COPIES_MOST:
            raise LlmosError(f"cannot map {name_of(function)} over more than {_COPIES_MOST} inputs\nhint: pass a batch of inputs to each call", 7)
        own = _own(servers) if servers.by_agent else {"may": ["submit"]}
        queue = str(options.get("queue") or own.get("queue") or "default")
        job = {**own, **_described(options, queue, count)}
        job.update(project_fields(queue, bool(options.get("gpus")), in_task=servers.by_agent))
        short = base64.b64encode(zlib.compress(path.read_bytes())).decode() if path.stat().st_size * count <= 4 * _SHORT_BYTES else ""
        if short and len(short) * count <= _SHORT_BYTES:
            job["env"][SHORT] = short
        else:
            pushed = json.loads(checked(["data", "push", "-o", "json", "--as-queue", queue, "--queue", queue, str(path), f"{queue}/functions"]))
            job["inputs"] = [*job.get("inputs", []), {"artifact": f"{queue}/functions@{pushed['version']}", "path": FOLDER}]
        return _post(servers, job, name_of(function)), count


def _described(options: Dict[str, Any], queue: str, count: int) -> Dict[str, Any]:
    """The job file."""
    job: Dict[str, Any] = {word: options[word] for word in ("name", "queue", "time_limit") if word in options}
    job["resources"] = {"cpu": 1, **{word: options[word] for word in ("gpus", "cpu", "memory") if word in options}}
    job["array"] = count
    job["command"] = [sys.executable or "python3", *WORKER_ARGUMENTS]
    job["env"] = _surroundings()
    # One artifact a day: the list stays short, and old values are easily removed.
    job["outputs"] = [{"path": VALUE_FILE, "artifact": f"{queue}/values/{datetime.now(timezone.utc):%Y-%m-%d}"}]
    return job


def _own(servers: Servers) -> Dict[str, Any]:
    """What a function that a task submits has of the task's own job: its Python is in the same image."""
    spec = servers.json(f"/jobs/{os.environ['LLMOS_JOB_ID']}?fields=job.spec")["job"]["spec"]
    role: Dict[str, Any] = next((r for r in spec["roles"] if r["name"] == os.environ.get("LLMOS_ROLE")), {})
    own: Dict[str, Any] = {"queue": spec.get("queue")}
    if role.get("image"):
        own["image"] = role["image"]
        own["mounts"] = [f"{m['source']}:{m.get('target') or m['source']}{':ro' * bool(m.get('read_only'))}" for m in role.get("mounts", [])]
    return {word: value for word, value in own.items() if value}


def _surroundings() -> Dict[str, str]:
    """The Python environment of this process, whether a shell has activated it or not."""
    env = {"PATH": f"{os.path.join(sys.prefix, 'bin')}:${{PATH}}"}
    if os.path.isdir(os.path.join(sys.prefix, "conda-meta")):
        env["CONDA_PREFIX"] = sys.prefix
    elif sys.prefix != sys.base_prefix:
        env["VIRTUAL_ENV"] = sys.prefix
    if os.environ.get("PYTHONPATH"):
        env["PYTHONPATH"] = os.pathsep.join(os.path.abspath(p) for p in os.environ["PYTHONPATH"].split(os.pathsep) if p)
    return env


def _post(servers: Servers, job: Dict[str, Any], name: str) -> str:
    file = re.sub(r"[^A-Za-z0-9_-]", "", name) or "function"  # of which the job's name is made
    headers = {"Content-Type": "application/yaml", "Content-Disposition": f'attachment; filename="{file}.yaml"', "Idempotency-Key": uuid.uuid4().hex}
    answer = json.loads(servers.ask("POST", "/jobs", json.dumps(job).encode(), headers))
    return str(answer["job_id"])
