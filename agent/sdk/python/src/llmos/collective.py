"""Collective operations for NumPy arrays and PyTorch tensors::

    import llmos.collective as collective
    collective.all_reduce(gradients, op="mean")    # modifies the array or tensor in place

Ranks on the same node communicate through shared memory. Ranks on different nodes communicate over the network. The
module works only on Linux, and every node needs the `llmos` binary.

Every rank must call the same functions in the same order. If a rank dies or does not call the function in time, all
other ranks raise a `RankError` that identifies that rank.

Each operation copies the array to shared memory and back. To avoid copying an array, allocate the array with `shared`.
"""

from __future__ import annotations

import atexit
import os
import shutil
import socket
import sys
import threading
from collections import deque
from typing import Any, Deque, List, Optional, Protocol, Tuple

from . import _hub
from ._hub import RankError
from ._task import Task, task
from ._vector import Library, check_sum, library

__all__ = ["NoProgramError", "RankError", "all_gather", "all_reduce", "barrier", "broadcast", "close", "join", "reduce_scatter", "share", "shared"]

_SLOT = 256 * 1024  # elements that are copied at a time, so that copy and sum overlap in the caches
_SLOTS = 4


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
        self.joined = 0  # times, as this task: a process that was kept counts as a new one does
        self.task_id = ""
        self.window: Optional[_hub.Memory] = None


_state = _State()


def _program() -> Optional[str]:
    return shutil.which(os.environ.get("LLMOS_PROGRAM") or "llmos")


def join(store: Optional[Store] = None, patience_s: float = 1800) -> _hub.Hub:
    """Connect this process to the other ranks.

    The other functions in this module connect automatically, so call `join` only to pass these arguments:

    - `store`: A key-value store with `set` and `get` methods, such as `torch.distributed.Store`, through which the
      ranks find each other. Pass a store if the script does not run in an llmos job, or if another library already
      listens on `MASTER_PORT`.
    - `patience_s`: The number of seconds that an operation waits for a late rank before it raises `RankError`. A dead
      rank causes the error immediately.

    The return value is an internal object.
    """
    with _state.lock:
        if _state.hub is None:
            me = task()
            _state.joined, _state.task_id = _state.joined + 1 if _state.task_id == me.task_id else 1, me.task_id
            key, first, local, arguments, keep = _meet(me, store) if store is not None else _alone(me)
            if first:
                environment = {**os.environ, "RANK": str(me.rank), "WORLD_SIZE": str(me.world_size),
                               "LLMOS_JOB_ID": me.job_id or "local", "LLMOS_EPOCH": str(me.epoch),
                               "MASTER_ADDR": me.master_addr, "MASTER_PORT": str(me.master_port or 1),
                               # --local says all: the hub need not look for other tasks.
                               "LLMOS_LOCAL_RANK": "0", "LLMOS_LOCAL_WORLD_SIZE": "1"}
                program = _program()
                if program is None:
                    raise NoProgramError("the llmos binary was not found; add llmos to PATH, or set LLMOS_PROGRAM to its path")
                _hub.start(program, environment, ["--local", str(local), "--patience", f"{patience_s}s", *arguments], key, tuple(s.fileno() for s in keep))
            for listener in keep:
                listener.close()
            _state.hub = _hub.Hub(key, me.rank)
            atexit.register(close)
        return _state.hub


def _alone(me: Task) -> Tuple[bytes, bool, int, List[str], List[socket.socket]]:
    """What a task of llmos knows by its environment."""
    path = os.environ.get("LLMOS_ATTEMPT_KEY_FILE")
    if not path:
        raise RankError("LLMOS_ATTEMPT_KEY_FILE is not set; outside an llmos job, pass a store such as torch.distributed.Store to join()")
    with open(path, encoding="ascii") as file:
        return bytes.fromhex(file.read().strip()), me.node_index == 0, me.node_ranks, [], []


def _meet(me: Task, store: Store) -> Tuple[bytes, bool, int, List[str], List[socket.socket]]:
    """Finds out through a store who shares a host, and where the hub of rank 0 listens."""
    prefix = f"llmos/{me.epoch}/{_state.joined}/"
    with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:
        host = " ".join([file.read().strip(), os.readlink("/proc/self/ns/net"), os.environ.get("LLMOS_NODE_ID", "")])
    store.set(prefix + str(me.rank), host if _program() else host + " -")
    hosts = [store.get(prefix + str(rank)).decode() for rank in range(me.world_size)]
    lacking = [rank for rank, text in enumerate(hosts) if text.endswith(" -")]
    if lacking:  # every rank sees it, and none waits for the others
        raise NoProgramError(f"rank {lacking[0]} cannot find the llmos binary; add llmos to PATH, or set LLMOS_PROGRAM to its path")
    mine = [rank for rank, text in enumerate(hosts) if text == host]
    path, keep, arguments = os.environ.get("LLMOS_ATTEMPT_KEY_FILE"), [], []
    if me.rank == 0:
        if not path:
            # Outside llmos the key is as secret as the store, which carries the ranks' data too.
            store.set(prefix + "key", os.urandom(32).hex())
        if len(mine) < me.world_size:
            listener = _listen(me.master_addr)
            keep, arguments = [listener], ["--listen", str(listener.fileno())]
            store.set(prefix + "port", str(listener.getsockname()[1]))
    elif me.rank == mine[0]:
        arguments = ["--master", f"{me.master_addr}:{store.get(prefix + 'port').decode()}"] if len(mine) < me.world_size else []
    if path:
        with open(path, encoding="ascii") as file:
            key = file.read()
    else:
        key = store.get(prefix + "key").decode()
    return bytes.fromhex(key.strip()), me.rank == mine[0], len(mine), arguments, keep


def _listen(address: str) -> socket.socket:
    """Listens on a free port of an address, or of all where it is not this host's own."""
    family = socket.getaddrinfo(address, None)[0][0]
    try:
        return socket.create_server((address, 0), family=family)
    except OSError:
        return socket.create_server(("", 0), family=family)


def interrupt() -> None:
    """Abort the collective operation that another thread is waiting for. All later operations also fail."""
    hub = _state.hub
    if hub is not None:
        hub.interrupt()


def close() -> None:
    """Disconnect from the other ranks. The SDK calls this function automatically when the process exits."""
    with _state.lock:
        if _state.hub is not None:
            _state.hub.close()
            _state.hub, _state.window = None, None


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
    check_sum(array)
    world, lib = task().world_size, library(array)
    if world > 1:
        row = lib.floats(array)
        _run(lib, row, _hub.ALL_REDUCE, codec=_hub.CODECS[compress], scale=1.0 if op == "sum" else 1.0 / world)
        lib.put(array, row)
    return array


def broadcast(array: Any, root: int = 0) -> Any:
    """Replace `array` in place with the array of rank `root`, and return the array. Any data type is allowed."""
    if task().world_size > 1:
        lib = library(array)
        row = lib.words(array)
        _run(lib, row, _hub.BROADCAST, root=root)
        lib.put(array, lib.from_words(row, array))
    return array


def all_gather(array: Any) -> List[Any]:
    """Return a list of the arrays of all ranks, in rank order. All arrays must have the same shape and data type."""
    me, lib = task(), library(array)
    row = lib.words(array)
    count = len(row)
    with _state.lock:
        whole = _window(lib, count * me.world_size)
        whole[me.rank * count : (me.rank + 1) * count] = row
        _run(lib, whole, _hub.ALL_GATHER)
        parts = lib.copy(whole, row)
    return [lib.from_words(parts[rank * count : (rank + 1) * count], array) for rank in range(me.world_size)]


def reduce_scatter(array: Any) -> Any:
    """Sum `array` over all ranks, and return this rank's part of the sum.

    The sum is split into equal parts along the first dimension. The length of that dimension must be divisible by the
    number of ranks.
    """
    check_sum(array)
    me, lib = task(), library(array)
    if len(array) % me.world_size:
        raise ValueError(f"an array of {len(array)} rows cannot be divided equally among {me.world_size} ranks")
    row = lib.floats(array)
    count = len(row) // me.world_size
    with _state.lock:
        whole = _window(lib, len(row))
        whole[:] = row
        _run(lib, whole, _hub.REDUCE_SCATTER, scale=1.0)
        part = lib.copy(whole[me.rank * count : (me.rank + 1) * count], array)
    return part.reshape((len(array) // me.world_size, *array.shape[1:]))


def barrier() -> None:
    """Block until every rank has called `barrier`."""
    if task().world_size > 1:
        hub = join()
        hub.wait(hub.ask(_hub.BARRIER))


def _window(lib: Library, count: int) -> Any:
    """A row of shared memory, into which vectors from elsewhere are copied. The memory grows to
    the largest, and a rank alone needs none that is shared."""
    if task().world_size == 1:
        return lib.wrap(memoryview(bytearray(4 * max(count, 1))))[:count]
    hub, window = join(), _state.window
    if window is None or window.size < 4 * count:
        if window is not None:
            hub.forget(window)
        window = _state.window = hub.allocate(4 * max(count, _SLOT * _SLOTS))
    assert window.view is not None
    return lib.wrap(window.view)[:count]


def _run(lib: Library, row: Any, operation: int, **how: Any) -> None:
    """Does a collective on a row where it lies, or through the window. On one host the copy goes
    slot by slot, so that one is copied while another is summed; between hosts the hub overlaps
    transfers by itself, and wants the row as a whole."""
    count = len(row)
    if task().world_size == 1 or count == 0:
        return
    with _state.lock:
        hub = join()
        address = lib.address(row)
        place = hub.find(address, 4 * count) if address else None
        if place is not None:
            hub.wait(hub.ask(operation, place, count, **how))
            return
        size = min(_SLOT, count) if hub.hosts == 1 else count
        window = _window(lib, min(count, size * _SLOTS))
        number, offset = hub.find(lib.address(window), 4) or (0, 0)
        asked: Deque[Tuple[int, int, _hub.Pending]] = deque()

        def take() -> None:
            start, slot, pending = asked.popleft()
            hub.wait(pending)
            end = min(start + size, count)
            row[start:end] = window[slot : slot + end - start]

        for piece, start in enumerate(range(0, count, size)):
            if len(asked) == _SLOTS:
                take()
            slot, end = piece % _SLOTS * size, min(start + size, count)
            window[slot : slot + end - start] = row[start:end]
            asked.append((start, slot, hub.ask(operation, (number, offset + 4 * slot), end - start, **how)))
        while asked:
            take()


if sys.platform != "linux":
    raise ImportError("llmos.collective is supported only on Linux")
