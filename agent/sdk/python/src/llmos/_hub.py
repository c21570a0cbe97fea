"""The connection of a rank to the hub of its host, which does the collectives. The hub is the
llmos program; transport/collective/hosthub/request.go says what the two tell each other."""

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

_REQUEST = struct.Struct("<BBBxIQQIIQf20x")
_MAP, _UNMAP, _COLLECTIVE, _LEAVE = 1, 2, 3, 4
ALL_REDUCE, BROADCAST, ALL_GATHER, BARRIER, REDUCE_SCATTER = 1, 2, 3, 4, 5
CODECS = {"none": 0, "bf16": 1, "int8": 2, "topk": 3, "auto": 255}

_PACKET_MAX = 8192
_DONE, _READY, _FAULT = 0, 1, 2
_WITHIN_S = 60.0
_LEAVE_S = 1.0


class RankError(RuntimeError):
    """The SDK raises this error when a collective operation cannot complete, for example if another rank died."""

    def __init__(self, text: str, rank: Optional[int] = None) -> None:
        super().__init__(text)
        self.rank = rank
        """The rank that caused the failure, or `None` if no single rank is responsible."""


@dataclass
class Memory:
    """Memory that this rank shares with its hub."""

    number: int
    size: int
    address: int
    view: Optional[memoryview] = None  # of what allocate() mapped
    owner: Any = None  # keeps the memory where it is


@dataclass
class Pending:
    """A collective that the hub has been asked for."""

    then: Optional[Callable[[Optional[Exception]], None]] = None
    done: threading.Event = field(default_factory=threading.Event)
    error: Optional[Exception] = None


def _derive(key: bytes, purpose: bytes, size: int) -> bytes:
    """HKDF-SHA256 without salt, of at most 32 bytes."""
    inner = hmac.new(b"\0" * 32, key, hashlib.sha256).digest()
    return hmac.new(inner, purpose + b"\1", hashlib.sha256).digest()[:size]


def start(program: str, environment: Dict[str, str], arguments: List[str], key: bytes, keep: Tuple[int, ...] = ()) -> None:
    """Starts the hub of this host. It ends with the ranks."""
    key_fd = os.memfd_create("llmos-key")
    try:
        os.write(key_fd, key.hex().encode())
        subprocess.Popen(
            [program, "collective-hub", *arguments],
            env={**environment, "LLMOS_ATTEMPT_KEY_FILE": f"/proc/self/fd/{key_fd}"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            pass_fds=(key_fd, *keep),
        )
    finally:
        os.close(key_fd)


class Hub:
    """A rank's place at its hub. Collectives are answered in the order in which they are asked
    for; every rank must ask for the same ones in the same order."""

    def __init__(self, key: bytes, rank: int, within_s: float = _WITHIN_S) -> None:
        self._lock = threading.RLock()  # of what is below, and of sending
        self._reading = threading.Lock()
        self._pending: Deque[Pending] = deque()
        self._memories: Dict[int, Memory] = {}
        self._next = 1
        self._reader: Optional[threading.Thread] = None
        self._error: Optional[Exception] = None
        self._socket = self._connect(key, within_s)
        try:
            self._greet(_derive(key, b"llmos collective hub proof v1", 32), rank)
            ready = self._packet(_READY)
        except BaseException:
            self._socket.close()
            raise
        self.hosts = int(ready["hosts"])
        self.mbit = float(ready["mbit"])
        self.auto = str(ready["auto"])
        self.keeps_residuals = int(ready["first"]) == rank
        # A forked child would hold the connection open when this process has died.
        os.register_at_fork(after_in_child=self._socket.close)

    @staticmethod
    def _connect(key: bytes, within_s: float) -> socket.socket:
        node = os.environ.get("LLMOS_NODE_ID", "")
        name = "\0llmos-hub-" + _derive(key, f"llmos collective hub name v1 {node}".encode(), 16).hex()
        until = time.monotonic() + within_s
        while True:
            connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
            try:
                connection.connect(name)
                return connection
            except OSError as error:
                connection.close()
                if time.monotonic() > until:
                    raise RankError(f"the first rank on this host did not start the collective hub process within {within_s:.0f} seconds") from error
            time.sleep(0.01)

    def interrupt(self) -> None:
        """Ends the connection under whoever waits on it."""
        try:
            self._socket.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass  # it has ended already

    def _greet(self, key: bytes, rank: int) -> None:
        number, ours = struct.pack("<I", rank), secrets.token_bytes(32)
        self._socket.sendall(b"llmos-1\n" + number + ours)
        answer = self._socket.recv(_PACKET_MAX)
        theirs, proof = answer[:32], answer[32:]

        def prove(who: bytes) -> bytes:
            return hmac.new(key, who + number + ours + theirs, hashlib.sha256).digest()

        if not hmac.compare_digest(proof, prove(b"hub")):
            raise RankError("the process that listens on the collective hub's socket does not have the attempt's key")
        self._socket.sendall(prove(b"rank"))

    def _packet(self, want: int) -> Dict[str, Any]:
        packet = self._socket.recv(_PACKET_MAX)
        if len(packet) < 4:
            raise RankError("the collective hub process on this host exited unexpectedly; see the log of the host's first rank")
        status, body = int.from_bytes(packet[:4], "little"), packet[4:]
        if status == _FAULT:
            fault = json.loads(body)
            raise RankError(fault["text"], fault["rank"] if fault["rank"] >= 0 else None)
        if status != want:
            raise RankError(f"the collective hub responded with status {status}, expected {want}")
        return dict(json.loads(body)) if body else {}

    def _ask(self, kind: int, descriptors: Tuple[int, ...] = (), operation: int = 0, codec: int = 0, memory: int = 0,
             offset: int = 0, count: int = 0, residual: Tuple[int, int] = (0, 0), root: int = 0, scale: float = 0.0) -> None:
        packet = _REQUEST.pack(kind, operation, codec, memory, offset, count, residual[0], root, residual[1], scale)
        if descriptors:
            socket.send_fds(self._socket, [packet], list(descriptors))
        else:
            self._socket.send(packet)

    def share(self, descriptor: int, size: int, address: int, owner: Any = None) -> Memory:
        """Tells the hub of memory that is mapped here already. It must stay until forget()."""
        with self._lock:
            memory = Memory(self._next, size, address, owner=owner)
            self._next += 1
            self._ask(_MAP, (descriptor,), memory=memory.number, count=size)
            self._memories[memory.number] = memory
            return memory

    def allocate(self, size: int) -> Memory:
        """Makes memory of zeros that the hub shares, until nobody holds its view any more."""
        descriptor = os.memfd_create("llmos-collective")
        try:
            os.ftruncate(descriptor, size)
            mapped = mmap.mmap(descriptor, size)
            memory = self.share(descriptor, size, ctypes.addressof(ctypes.c_char.from_buffer(mapped)))
        finally:
            os.close(descriptor)
        weakref.finalize(mapped, self.forget, memory).atexit = False
        return replace(memory, view=memoryview(mapped))

    def forget(self, memory: Memory) -> None:
        """Tells the hub that memory will not be used again."""
        with self._lock, contextlib.suppress(OSError):
            if self._memories.pop(memory.number, None):
                self._ask(_UNMAP, memory=memory.number)

    def find(self, address: int, size: int) -> Optional[Tuple[int, int]]:
        """The number and offset of shared memory that holds an address; None when none does."""
        for memory in self._memories.values():
            if memory.address <= address and address + size <= memory.address + memory.size:
                return memory.number, address - memory.address
        return None

    def ask(self, operation: int, memory: Tuple[int, int] = (0, 0), count: int = 0, *, codec: int = 0, root: int = 0,
            scale: float = 0.0, residual: Tuple[int, int] = (0, 0), then: Optional[Callable[[Optional[Exception]], None]] = None) -> Pending:
        """Asks for a collective. Whoever gives `then` is called by another thread at its end;
        whoever does not calls wait()."""
        pending = Pending(then)
        with self._lock:
            if self._error is not None:
                raise self._error
            self._pending.append(pending)
            try:
                self._ask(_COLLECTIVE, operation=operation, codec=codec, memory=memory[0], offset=memory[1], count=count,
                          residual=residual, root=root, scale=scale)
            except OSError:
                pass  # what the hub said last is still to be read
            if then is not None and self._reader is None:
                self._reader = threading.Thread(target=self._read_on, name="llmos-collective", daemon=True)
                self._reader.start()
        return pending

    def wait(self, pending: Pending) -> None:
        """Waits for the end of a collective."""
        while not pending.done.is_set():
            if self._reader is not None:
                pending.done.wait()
                break
            with self._reading:
                if not pending.done.is_set() and self._reader is None:
                    self._read_one()
        if pending.error is not None:
            raise pending.error

    def _read_on(self) -> None:
        with self._reading:
            while self._read_one():
                pass

    def _read_one(self) -> bool:
        """Reads one answer; False: there will be no more."""
        try:
            self._packet(_DONE)
        except Exception as error:
            self._end(error if isinstance(error, RankError) else RankError(f"cannot read from the collective hub on this host: {error}"))
            return False
        with self._lock:
            pending = self._pending.popleft()
        self._finish(pending, None)
        return True

    @staticmethod
    def _finish(pending: Pending, error: Optional[Exception]) -> None:
        pending.error = error
        pending.done.set()
        if pending.then is not None:
            pending.then(error)

    def _end(self, error: Exception) -> None:
        with self._lock:
            self._error = self._error or error
            pending, self._pending = list(self._pending), deque()
        for one in pending:
            self._finish(one, error)

    def close(self) -> None:
        """Leaves the hub; the other ranks leave too, or fail when they go on."""
        with contextlib.suppress(OSError):
            if self._error is None:
                self._ask(_LEAVE)
                self._error = RankError("this rank has closed its connection to the other ranks")
                if self._reader is None:
                    self._socket.settimeout(_LEAVE_S)
                    self._socket.recv(_PACKET_MAX)
                else:
                    self._reader.join(_LEAVE_S)
        self._socket.close()
