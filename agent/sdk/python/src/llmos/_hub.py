"""Connects a rank to the collective hub, the process that runs the collective operations of a host.

The hub is a subcommand of the llmos binary. transport/collective/hosthub/request.go defines the
protocol between a rank and the hub.
"""

from __future__ import annotations

import contextlib
import ctypes
import hashlib
import hmac
import json
import mmap
import os
import secrets
import socket
import struct
import subprocess
import threading
import time
import weakref
from collections import deque
from dataclasses import dataclass, field, replace
from typing import Any, Callable, Deque, Dict, List, Optional, Tuple

from ._memfd import create_memfd

_REQUEST = struct.Struct("<BBBxIQQIIQf20x")
_MAP, _UNMAP, _COLLECTIVE, _LEAVE = 1, 2, 3, 4
ALL_REDUCE, BROADCAST, ALL_GATHER, BARRIER, REDUCE_SCATTER = 1, 2, 3, 4, 5
CODECS = {"none": 0, "bf16": 1, "int8": 2, "topk": 3, "auto": 255}

_MAX_PACKET_BYTES = 8192
_DONE, _READY, _FAULT = 0, 1, 2
_MIN_CONNECT_TIMEOUT_S = 60.0  # leaves time for the processes to start, even with a short patience
_FIRST_RETRY_DELAY_S, _MAX_RETRY_DELAY_S = 0.01, 0.2
_CLOSE_TIMEOUT_S = 1.0


class RankError(RuntimeError):
    """The SDK raises this error when a collective operation cannot complete, for example if another rank died."""

    def __init__(self, text: str, rank: Optional[int] = None) -> None:
        super().__init__(text)
        self.rank = rank
        """The rank that caused the failure, or `None` if no single rank is responsible."""


@dataclass
class SharedMemory:
    """A memory segment that this rank shares with the collective hub."""

    number: int
    size: int
    address: int
    view: Optional[memoryview] = None  # set only for a segment that Hub.allocate created
    owner: Any = None  # a reference that prevents the memory from being freed


@dataclass
class PendingOperation:
    """A collective operation that this rank has requested from the hub."""

    on_done: Optional[Callable[[Optional[Exception]], None]] = None
    done: threading.Event = field(default_factory=threading.Event)
    error: Optional[Exception] = None


def _derive_key(key: bytes, purpose: bytes, size: int) -> bytes:
    """Derive a key of at most 32 bytes, using HKDF-SHA256 without a salt."""
    inner = hmac.new(b"\0" * 32, key, hashlib.sha256).digest()
    return hmac.new(inner, purpose + b"\1", hashlib.sha256).digest()[:size]


def start(
    program: str, environment: Dict[str, str], arguments: List[str], key: bytes, inherited_fds: Tuple[int, ...] = ()
) -> subprocess.Popen[bytes]:
    """Start the hub process for this host. The hub exits when its ranks have disconnected."""
    key_fd = create_memfd("llmos-key")
    try:
        os.write(key_fd, key.hex().encode())
        return subprocess.Popen(
            [program, "collective-hub", *arguments],
            env={**environment, "LLMOS_ATTEMPT_KEY_FILE": f"/proc/self/fd/{key_fd}"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            pass_fds=(key_fd, *inherited_fds),
        )
    finally:
        os.close(key_fd)


class Hub:
    """One rank's connection to the collective hub on its host.

    The hub completes operations in the order of the requests. Every rank must request the same
    operations in the same order.
    """

    def __init__(self) -> None:
        self.hosts = 0
        self.mbit = 0.0
        self.auto_codec = "none"
        self.keeps_residuals = False
        self._lock = threading.RLock()  # guards the fields below and writes to the socket
        self._read_lock = threading.Lock()
        self._pending: Deque[PendingOperation] = deque()
        self._memories: Dict[int, SharedMemory] = {}
        self._next_segment = 1
        self._reader: Optional[threading.Thread] = None
        self._error: Optional[Exception] = None
        self._interrupted = threading.Event()
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        # Close the socket in forked children. Otherwise, a child would keep the connection open
        # after this process dies, and the hub would not detect the failure.
        os.register_at_fork(after_in_child=self._socket.close)

    def join(self, key: bytes, rank: int, patience_s: float, process: Optional[subprocess.Popen[bytes]]) -> None:
        """Connect to the hub, and wait until all ranks have joined. `process` is the hub, if this rank started it."""
        try:
            self._connect(key, max(patience_s, _MIN_CONNECT_TIMEOUT_S), process)
            self._authenticate(_derive_key(key, b"llmos collective hub proof v1", 32), rank)
            ready = self._read_reply(_READY)
        except OSError as error:
            self._socket.close()
            raise RankError(f"cannot connect to the collective hub on this host: {error}") from error
        except BaseException:
            self._socket.close()
            raise
        self.hosts = int(ready["hosts"])
        self.mbit = float(ready["mbit"])
        self.auto_codec = str(ready["auto"])
        self.keeps_residuals = int(ready["first"]) == rank

    def _connect(self, key: bytes, timeout_s: float, process: Optional[subprocess.Popen[bytes]]) -> None:
        node = os.environ.get("LLMOS_NODE_ID", "")
        name = "\0llmos-hub-" + _derive_key(key, f"llmos collective hub name v1 {node}".encode(), 16).hex()
        started = time.monotonic()
        delay_s = _FIRST_RETRY_DELAY_S
        while True:
            exit_code = None if process is None else process.poll()
            try:
                self._socket.connect(name)
                return
            except OSError as error:
                if exit_code is not None:
                    raise RankError(f"the collective hub process exited with code {exit_code}; see this rank's log") from error
                waited_s = time.monotonic() - started
                if waited_s > timeout_s:
                    raise RankError(f"the first rank on this host did not start the collective hub within {waited_s:.0f} seconds; "
                                    "to wait longer, call llmos.collective.join(patience_s=...) on every rank") from error
            if self._interrupted.wait(delay_s):
                if process is not None:
                    process.kill()  # the hub would otherwise wait for this rank until its timeout
                raise RankError("this rank was interrupted while it waited for the other ranks")
            delay_s = min(1.2 * delay_s, _MAX_RETRY_DELAY_S)

    def interrupt(self) -> None:
        """Shut down the socket, so that a thread that waits in `join` or for an operation gets an error."""
        self._interrupted.set()
        try:
            self._socket.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass  # the socket is closed, or is not connected yet

    def _authenticate(self, key: bytes, rank: int) -> None:
        number, rank_nonce = struct.pack("<I", rank), secrets.token_bytes(32)
        self._socket.sendall(b"llmos-1\n" + number + rank_nonce)
        reply = self._socket.recv(_MAX_PACKET_BYTES)
        hub_nonce, proof = reply[:32], reply[32:]

        def compute_proof(role: bytes) -> bytes:
            return hmac.new(key, role + number + rank_nonce + hub_nonce, hashlib.sha256).digest()

        if not hmac.compare_digest(proof, compute_proof(b"hub")):
            raise RankError("the process that listens on the collective hub's socket does not have the attempt's key")
        self._socket.sendall(compute_proof(b"rank"))

    def _read_reply(self, expected_status: int) -> Dict[str, Any]:
        packet = self._socket.recv(_MAX_PACKET_BYTES)
        if len(packet) < 4:
            raise RankError("the collective hub process on this host exited unexpectedly; see the log of the host's first rank")
        status, body = int.from_bytes(packet[:4], "little"), packet[4:]
        if status == _FAULT:
            fault = json.loads(body)
            raise RankError(fault["text"], fault["rank"] if fault["rank"] >= 0 else None)
        if status != expected_status:
            raise RankError(f"the collective hub responded with status {status}, expected {expected_status}")
        return dict(json.loads(body)) if body else {}

    def _send_request(self, kind: int, descriptors: Tuple[int, ...] = (), operation: int = 0, codec: int = 0, memory: int = 0,
             offset: int = 0, count: int = 0, residual: Tuple[int, int] = (0, 0), root: int = 0, scale: float = 0.0) -> None:
        packet = _REQUEST.pack(kind, operation, codec, memory, offset, count, residual[0], root, residual[1], scale)
        if descriptors:
            socket.send_fds(self._socket, [packet], list(descriptors))
        else:
            self._socket.send(packet)

    def share(self, descriptor: int, size: int, address: int, owner: Any = None) -> SharedMemory:
        """Share memory that this process has already mapped. Keep it mapped until `unshare`."""
        with self._lock:
            memory = SharedMemory(self._next_segment, size, address, owner=owner)
            self._next_segment += 1
            self._send_request(_MAP, (descriptor,), memory=memory.number, count=size)
            self._memories[memory.number] = memory
            return memory

    def allocate(self, size: int) -> SharedMemory:
        """Allocate zeroed memory and share it with the hub until its view is garbage-collected."""
        descriptor = create_memfd("llmos-collective")
        try:
            os.ftruncate(descriptor, size)
            mapped = mmap.mmap(descriptor, size)
            memory = self.share(descriptor, size, ctypes.addressof(ctypes.c_char.from_buffer(mapped)))
        finally:
            os.close(descriptor)
        weakref.finalize(mapped, self.unshare, memory).atexit = False
        return replace(memory, view=memoryview(mapped))

    def unshare(self, memory: SharedMemory) -> None:
        """Request that the hub unmap a memory segment that this rank no longer uses."""
        with self._lock, contextlib.suppress(OSError):
            if self._memories.pop(memory.number, None):
                self._send_request(_UNMAP, memory=memory.number)

    def find(self, address: int, size: int) -> Optional[Tuple[int, int]]:
        """Return the segment number and offset of an address range, or `None` if it is not shared."""
        for memory in self._memories.values():
            if memory.address <= address and address + size <= memory.address + memory.size:
                return memory.number, address - memory.address
        return None

    def ask(self, operation: int, memory: Tuple[int, int] = (0, 0), count: int = 0, *, codec: int = 0, root: int = 0,
            scale: float = 0.0, residual: Tuple[int, int] = (0, 0), on_done: Optional[Callable[[Optional[Exception]], None]] = None) -> PendingOperation:
        """Request a collective operation from the hub, and return without waiting.

        If `on_done` is set, a background thread calls it when the operation finishes. Otherwise,
        pass the result to `wait`.
        """
        pending = PendingOperation(on_done)
        with self._lock:
            if self._error is not None:
                raise self._error
            self._pending.append(pending)
            try:
                self._send_request(_COLLECTIVE, operation=operation, codec=codec, memory=memory[0], offset=memory[1], count=count,
                          residual=residual, root=root, scale=scale)
            except OSError:
                pass  # the next read reports the hub's last message, which explains the failure
            if on_done is not None and self._reader is None:
                self._reader = threading.Thread(target=self._read_replies, name="llmos-collective", daemon=True)
                self._reader.start()
        return pending

    def wait(self, pending: PendingOperation) -> None:
        """Block until a collective operation finishes. Raise its error if the operation failed."""
        while not pending.done.is_set():
            if self._reader is not None:
                pending.done.wait()
                break
            with self._read_lock:
                if not pending.done.is_set() and self._reader is None:
                    self._complete_next_operation()
        if pending.error is not None:
            raise pending.error

    def _read_replies(self) -> None:
        with self._read_lock:
            while self._complete_next_operation():
                pass

    def _complete_next_operation(self) -> bool:
        """Read one reply and complete the oldest pending operation. Return `False` after a failure."""
        try:
            self._read_reply(_DONE)
        except Exception as error:
            self._fail_pending_operations(error if isinstance(error, RankError) else RankError(f"cannot read from the collective hub on this host: {error}"))
            return False
        with self._lock:
            pending = self._pending.popleft()
        self._complete_operation(pending, None)
        return True

    @staticmethod
    def _complete_operation(pending: PendingOperation, error: Optional[Exception]) -> None:
        pending.error = error
        pending.done.set()
        if pending.on_done is not None:
            pending.on_done(error)

    def _fail_pending_operations(self, error: Exception) -> None:
        with self._lock:
            self._error = self._error or error
            pending, self._pending = list(self._pending), deque()
        for operation in pending:
            self._complete_operation(operation, error)

    def close(self) -> None:
        """Disconnect from the hub. Any later collective operation of another rank fails."""
        with contextlib.suppress(OSError):
            if self._error is None:
                self._send_request(_LEAVE)
                self._error = RankError("this rank has closed its connection to the other ranks")
                if self._reader is None:
                    self._socket.settimeout(_CLOSE_TIMEOUT_S)
                    self._socket.recv(_MAX_PACKET_BYTES)
                else:
                    self._reader.join(_CLOSE_TIMEOUT_S)
        self._socket.close()
