"""Collective operations for NumPy arrays and PyTorch tensors::

    import llmos.collective as collective
    collective.all_reduce(gradients, op="mean")    # modifies the array or tensor in place

Ranks on the same node communicate through shared memory. Ranks on different nodes communicate over the network. The
module works only on Linux, and every node needs the `llmos` binary.

Every rank must call the same functions in the same order. If a rank dies or does not call the function in time, all
other ranks raise a `RankError` that identifies that rank.

Each operation copies the array to shared memory and back. To avoid copying an array, allocate the array with `shared`.
Sparse tensors and DTensors are not supported, and raise `TypeError`.
"""

from __future__ import annotations

import atexit
import os
import shutil
import socket
import sys
import threading
from collections import deque
from datetime import timedelta
from typing import Any, Deque, List, Optional, Protocol, Tuple

from . import _hub
from ._arrays import ArrayAdapter, adapter_for, check_plain_tensor, check_summable
from ._hub import RankError
from ._task import Task, task

__all__ = ["NoProgramError", "RankError", "all_gather", "all_reduce", "barrier", "broadcast", "close", "join", "reduce_scatter", "share", "shared"]

# Data is copied to shared memory in slots of this many elements. Small slots let the copy of one
# slot overlap with the sum of another slot while both are in the CPU cache.
_SLOT_ELEMENTS = 256 * 1024
_SLOT_COUNT = 4

_DEFAULT_PATIENCE_S = 1800


class NoProgramError(RankError):
    """The SDK raises this error when a rank cannot find the `llmos` binary, which runs the collective operations."""


class Store(Protocol):
    """A key-value store through which ranks can find each other, such as `torch.distributed.Store`."""

    def set(self, key: str, value: str) -> None:
        """Store `value` under `key`."""

    def get(self, key: str) -> bytes:
        """Wait until `key` is set, and return its value."""


class _State:
    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.hub: Optional[_hub.Hub] = None
        self.joining: Optional[_hub.Hub] = None  # set while join waits for the other ranks
        self.join_count = 0  # number of joins by the current task; reset when the process gets a new task
        self.task_id = ""
        self.staging: Optional[_hub.SharedMemory] = None


_state = _State()


def _find_binary() -> Optional[str]:
    return shutil.which(os.environ.get("LLMOS_PROGRAM") or "llmos")


def _default_patience_s(store: Optional[Store]) -> float:
    """Return a timeout that outlasts the job's `lost_after`, and is no shorter than the timeout of a PyTorch store."""
    patience_s = _DEFAULT_PATIENCE_S + int(os.environ.get("LLMOS_LOST_AFTER_MS") or 0) / 1000
    timeout = getattr(store, "timeout", None)
    if isinstance(timeout, timedelta):
        return max(patience_s, timeout.total_seconds())
    return patience_s


def join(store: Optional[Store] = None, patience_s: Optional[float] = None) -> _hub.Hub:
    """Connect this process to the other ranks.

    The other functions in this module connect automatically, so call `join` only to pass these arguments:

    - `store`: A key-value store with `set` and `get` methods, such as `torch.distributed.Store`, through which the
      ranks find each other. Pass a store if the script does not run in an llmos job, or if another library already
      listens on `MASTER_PORT`.
    - `patience_s`: The number of seconds that an operation waits for a late or unreachable rank before it raises
      `RankError`. `join` waits equally long, but at least 60 seconds. The default is 1800 plus the `lost_after` that the
      job sets, or the timeout of `store` if that timeout is longer. After all ranks have joined, a rank that exits causes
      the error immediately.

    The return value is an internal object.
    """
    with _state.lock:
        if _state.hub is None:
            this_task = task()
            _state.join_count = _state.join_count + 1 if _state.task_id == this_task.task_id else 1
            _state.task_id = this_task.task_id
            settings = _hub_settings_from_store(this_task, store) if store is not None else _hub_settings_from_env(this_task)
            key, starts_hub, local_ranks, arguments, listeners = settings
            if patience_s is None:
                patience_s = _default_patience_s(store)
            process = None
            if starts_hub:
                environment = {**os.environ, "RANK": str(this_task.rank), "WORLD_SIZE": str(this_task.world_size),
                               "LLMOS_JOB_ID": this_task.job_id or "local", "LLMOS_EPOCH": str(this_task.epoch),
                               "MASTER_ADDR": this_task.master_addr, "MASTER_PORT": str(this_task.master_port or 1),
                               # This hub serves all tasks of the node, which --local counts.
                               "LLMOS_LOCAL_RANK": "0", "LLMOS_LOCAL_WORLD_SIZE": "1"}
                program = _find_binary()
                if program is None:
                    raise NoProgramError("the llmos binary was not found; add llmos to PATH, or set LLMOS_PROGRAM to its path")
                hub_arguments = ["--local", str(local_ranks), "--patience", f"{patience_s}s", *arguments]
                process = _hub.start(program, environment, hub_arguments, key, tuple(s.fileno() for s in listeners))
            for listener in listeners:
                listener.close()
            hub = _state.joining = _hub.Hub()
            try:
                hub.join(key, this_task.rank, patience_s, process)
                _state.hub = hub
            finally:
                _state.joining = None
            atexit.register(close)
        return _state.hub


def _hub_settings_from_env(this_task: Task) -> Tuple[bytes, bool, int, List[str], List[socket.socket]]:
    """Return the hub settings from the environment variables of an llmos task.

    The result has the same elements as the result of `_hub_settings_from_store`.
    """
    path = os.environ.get("LLMOS_ATTEMPT_KEY_FILE")
    if not path:
        raise RankError("LLMOS_ATTEMPT_KEY_FILE is not set; outside an llmos job, pass a store such as torch.distributed.Store to join()")
    with open(path, encoding="ascii") as file:
        return bytes.fromhex(file.read().strip()), this_task.node_index == 0, this_task.node_ranks, [], []


def _hub_settings_from_store(this_task: Task, store: Store) -> Tuple[bytes, bool, int, List[str], List[socket.socket]]:
    """Use a key-value store to find the ranks on this host and the address of rank 0's hub.

    Return the attempt's key, whether this rank starts the hub, the number of ranks on this host,
    extra arguments for the hub, and the listening sockets that the hub inherits.
    """
    prefix = f"llmos/{this_task.epoch}/{_state.join_count}/"
    with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:
        host = " ".join([file.read().strip(), os.readlink("/proc/self/ns/net"), os.environ.get("LLMOS_NODE_ID", "")])
    store.set(prefix + str(this_task.rank), host if _find_binary() else host + " -")
    hosts = [store.get(prefix + str(rank)).decode() for rank in range(this_task.world_size)]
    ranks_without_binary = [rank for rank, text in enumerate(hosts) if text.endswith(" -")]
    if ranks_without_binary:  # all ranks raise this error, so no rank waits for the others
        raise NoProgramError(f"rank {ranks_without_binary[0]} cannot find the llmos binary; add llmos to PATH, or set LLMOS_PROGRAM to its path")
    host_ranks = [rank for rank, text in enumerate(hosts) if text == host]
    path, listeners, arguments = os.environ.get("LLMOS_ATTEMPT_KEY_FILE"), [], []
    if this_task.rank == 0:
        if not path:
            # Outside llmos, the key is only as secret as the store, which also carries the ranks'
            # data.
            store.set(prefix + "key", os.urandom(32).hex())
        if len(host_ranks) < this_task.world_size:
            listener = _listen_on_free_port(this_task.master_addr)
            listeners, arguments = [listener], ["--listen", str(listener.fileno())]
            store.set(prefix + "port", str(listener.getsockname()[1]))
    elif this_task.rank == host_ranks[0]:
        arguments = ["--master", f"{this_task.master_addr}:{store.get(prefix + 'port').decode()}"] if len(host_ranks) < this_task.world_size else []
    if path:
        with open(path, encoding="ascii") as file:
            key = file.read()
    else:
        key = store.get(prefix + "key").decode()
    return bytes.fromhex(key.strip()), this_task.rank == host_ranks[0], len(host_ranks), arguments, listeners


def _listen_on_free_port(address: str) -> socket.socket:
    """Listen on a free port of `address`, or of all interfaces if `address` is not local."""
    family = socket.getaddrinfo(address, None)[0][0]
    try:
        return socket.create_server((address, 0), family=family)
    except OSError:
        return socket.create_server(("", 0), family=family)


def interrupt() -> None:
    """Abort the collective operation that another thread is waiting for. All later operations also fail."""
    hub = _state.joining or _state.hub
    if hub is not None:
        hub.interrupt()


def close() -> None:
    """Disconnect from the other ranks. The SDK calls this function automatically when the process exits."""
    with _state.lock:
        if _state.hub is not None:
            _state.hub.close()
            _state.hub, _state.staging = None, None


def shared(count: int) -> memoryview[float]:
    """Allocate a shared-memory buffer of `count` float32 zeros, which collective operations use without copying.

    Wrap the result with `numpy.frombuffer(shared(n), "f4")` or `torch.frombuffer(shared(n), dtype=torch.float32)`.
    """
    if task().world_size == 1:
        return memoryview(bytearray(4 * count)).cast("f")
    memory = join().allocate(4 * count)
    assert memory.view is not None
    return memory.view.cast("f")


def share(tensor: Any) -> Any:
    """Move a PyTorch CPU tensor and all its views to shared memory, and return the tensor.

    Collective operations then use the tensor without copying it. NumPy arrays that you created from the tensor earlier
    no longer share its memory.
    """
    if task().world_size > 1:
        check_plain_tensor(tensor)
        with _state.lock:
            hub = join()
            if hub.find(int(tensor.data_ptr()), 1) is None:
                tensor.share_memory_()
                storage = tensor.untyped_storage() if hasattr(tensor, "untyped_storage") else tensor.storage().untyped()
                descriptor, size = storage._share_fd_cpu_()[:2]
                hub.share(descriptor, size, int(storage.data_ptr()), owner=storage)
    return tensor


def all_reduce(array: Any, op: str = "sum", compress: str = "none") -> Any:
    """Replace `array` in place with the sum or the mean over all ranks, and return the array.

    `op` is `"sum"` or `"mean"`. The result is bitwise identical on all ranks. The operation sums float32 and
    half-precision values in float32.

    `compress` selects the compression between nodes:

    - `"none"`: No compression. The result is exact.
    - `"bf16"`: Sends half as many bytes.
    - `"int8"`: Sends a quarter as many bytes.
    - `"topk"`: Sends only the largest values, about 1/90 of the bytes.
    - `"auto"`: Selects `"none"`, `"bf16"` or `"int8"` from the measured network speed.

    Compression loses precision. Unlike `llmos.torch.ddp_hook`, this function does not compensate for the lost precision
    in the next call.
    """
    if op not in ("sum", "mean"):
        raise ValueError(f"invalid op {op!r}: must be sum or mean")
    if compress not in _hub.CODECS:
        raise ValueError(f"invalid compress {compress!r}: must be one of {', '.join(_hub.CODECS)}")
    check_summable(array)
    world, adapter = task().world_size, adapter_for(array)
    if world > 1:
        vector = adapter.to_floats(array)
        _run_collective(adapter, vector, _hub.ALL_REDUCE, codec=_hub.CODECS[compress], scale=1.0 if op == "sum" else 1.0 / world)
        adapter.copy_into(array, vector)
    return array


def broadcast(array: Any, root: int = 0) -> Any:
    """Replace `array` in place with the array of rank `root`, and return the array. Any data type is allowed."""
    if task().world_size > 1:
        adapter = adapter_for(array)
        vector = adapter.to_words(array)
        _run_collective(adapter, vector, _hub.BROADCAST, root=root)
        adapter.copy_into(array, adapter.from_words(vector, array))
    return array


def all_gather(array: Any) -> List[Any]:
    """Return a list of the arrays of all ranks, in rank order. All arrays must have the same shape and data type."""
    this_task, adapter = task(), adapter_for(array)
    vector = adapter.to_words(array)
    count = len(vector)
    with _state.lock:
        staged = _staging_vector(adapter, count * this_task.world_size)
        staged[this_task.rank * count : (this_task.rank + 1) * count] = vector
        _run_collective(adapter, staged, _hub.ALL_GATHER)
        parts = adapter.copy_like(staged, vector)
    return [adapter.from_words(parts[rank * count : (rank + 1) * count], array) for rank in range(this_task.world_size)]


def reduce_scatter(array: Any) -> Any:
    """Sum `array` over all ranks, and return this rank's part of the sum.

    The sum is split into equal parts along the first dimension. The length of that dimension must be divisible by the
    number of ranks.
    """
    check_summable(array)
    this_task, adapter = task(), adapter_for(array)
    if len(array) % this_task.world_size:
        raise ValueError(f"an array of {len(array)} rows cannot be divided equally among {this_task.world_size} ranks")
    vector = adapter.to_floats(array)
    count = len(vector) // this_task.world_size
    with _state.lock:
        staged = _staging_vector(adapter, len(vector))
        staged[:] = vector
        _run_collective(adapter, staged, _hub.REDUCE_SCATTER, scale=1.0)
        part = adapter.copy_like(staged[this_task.rank * count : (this_task.rank + 1) * count], array)
    return part.reshape((len(array) // this_task.world_size, *array.shape[1:]))


def barrier() -> None:
    """Block until every rank has called `barrier`."""
    if task().world_size > 1:
        hub = join()
        hub.wait(hub.ask(_hub.BARRIER))


def _staging_vector(adapter: ArrayAdapter, count: int) -> Any:
    """Return a staging vector of `count` elements in shared memory, for arrays that are not shared.

    The staging buffer grows to the largest requested size. A job with one rank uses private memory.
    """
    if task().world_size == 1:
        return adapter.wrap_memory(memoryview(bytearray(4 * max(count, 1))))[:count]
    hub, staging = join(), _state.staging
    if staging is None or staging.size < 4 * count:
        if staging is not None:
            hub.unshare(staging)
        staging = _state.staging = hub.allocate(4 * max(count, _SLOT_ELEMENTS * _SLOT_COUNT))
    assert staging.view is not None
    return adapter.wrap_memory(staging.view)[:count]


def _run_collective(adapter: ArrayAdapter, vector: Any, operation: int, **options: Any) -> None:
    """Run a collective operation on `vector`, in place if the vector is in shared memory.

    Any other vector is copied through the staging buffer. On a single host, the function copies one
    slot while the hub sums another slot. With several hosts, the function passes the whole vector,
    because the hub overlaps the transfers itself.
    """
    count = len(vector)
    if task().world_size == 1 or count == 0:
        return
    with _state.lock:
        hub = join()
        address = adapter.address(vector)
        location = hub.find(address, 4 * count) if address else None
        if location is not None:
            hub.wait(hub.ask(operation, location, count, **options))
            return
        size = min(_SLOT_ELEMENTS, count) if hub.hosts == 1 else count
        staging = _staging_vector(adapter, min(count, size * _SLOT_COUNT))
        number, offset = hub.find(adapter.address(staging), 4) or (0, 0)
        in_flight: Deque[Tuple[int, int, _hub.PendingOperation]] = deque()

        def finish_oldest_slot() -> None:
            start, slot, pending = in_flight.popleft()
            hub.wait(pending)
            end = min(start + size, count)
            vector[start:end] = staging[slot : slot + end - start]

        for piece, start in enumerate(range(0, count, size)):
            if len(in_flight) == _SLOT_COUNT:
                finish_oldest_slot()
            slot, end = piece % _SLOT_COUNT * size, min(start + size, count)
            staging[slot : slot + end - start] = vector[start:end]
            in_flight.append((start, slot, hub.ask(operation, (number, offset + 4 * slot), end - start, **options)))
        while in_flight:
            finish_oldest_slot()


if sys.platform != "linux":
    raise ImportError("llmos.collective is supported only on Linux")
