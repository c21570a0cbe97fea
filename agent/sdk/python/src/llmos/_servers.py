"""The HTTP API of the cluster that the llmos program knows here, with the identity that the program shows."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import threading
import time
from typing import Any, Callable, Dict, List, Mapping, Optional, Sequence, Tuple, TypeVar, Union

from ._error import LlmosError
from ._identity import ByAgent, Identity, folder, of_folder, of_token
from ._program import call

_ANSWER_S = 45.0  # without a byte; a stream that has nothing to say sends an empty line every 15 s
_PATIENCE_S = 10.0  # for a server to answer: longer than an election
_PAUSE_S = 0.1  # before the servers are asked again, doubling
_CROWDED_S = 1.0  # before a stream is asked for again that the server refused
_IDLE_MOST = 8  # connections that are kept for the next question
_RENEW_AFTER_S = 7 * 24 * 3600.0  # the program renews a certificate at half of its life, when it is asked anything

_AGAIN = (503, 504)  # the statuses after which a question is asked again

_T = TypeVar("_T")

_CODES = {400: 2, 401: 4, 403: 4, 404: 3, 409: 6, 413: 7, 415: 2, 422: 7, 429: 7, 501: 8, 503: 5, 504: 5}  # as the program exits


class _Again(Exception):
    """The question may be asked again: nobody answered, or somebody is missing who leads or has what is wanted."""

    def __init__(self, why: LlmosError) -> None:
        super().__init__(why)
        self.why = why


class Servers:
    """The servers of one cluster. Threads may share it."""

    def __init__(self, identity: Union[Identity, ByAgent]) -> None:
        self._identity, self._addresses = identity, identity.addresses
        self._idle: List[http.client.HTTPConnection] = []
        self._lock, self._pid = threading.Lock(), os.getpid()

    @property
    def by_agent(self) -> bool:
        """Whether this is a task, whose agent asks for it."""
        return isinstance(self._identity, ByAgent)

    def ask(self, method: str, path: str, body: Optional[bytes] = None, headers: Mapping[str, str] = {}) -> bytes:
        """The body of one answer. What it asks for must do no harm when it is asked twice."""
        return self._exchange(method, path, lambda response: response.read(), body, headers)

    def learn(self, patience: float) -> None:
        """Asks for the addresses of all servers: the one that is known may go. Who named servers means these alone."""
        answer = json.loads(self._exchange("GET", "/status?local=true&fields=servers.addr", lambda response: response.read(), patience=patience))
        if not os.environ.get("LLMOS_SERVER") and not self.by_agent:
            named = [str(server["addr"]) for server in answer["servers"] if server["addr"]]
            self._addresses = list(dict.fromkeys([*self._addresses, *named]))

    def json(self, path: str) -> Dict[str, Any]:
        """What a GET answers."""
        answer: Dict[str, Any] = json.loads(self.ask("GET", path))
        return answer

    def file(self, path: str, name: str, most: int) -> Tuple[str, Optional[bytes]]:
        """What a job has left, if it is a file of that name: the artifact's version, and the file unless it is too large."""

        def take(response: http.client.HTTPResponse) -> Tuple[str, Optional[bytes]]:
            if response.msg.get_filename() != name:
                raise LlmosError(f"the job's output is not the file {name}", 3)
            large = int(response.headers["Content-Length"]) > most
            return response.headers.get("ETag", "").strip('"'), None if large else response.read()

        return self._exchange("GET", path, take, again=(*_AGAIN, 429))  # a node serves 16 at a time

    def watch(self, path: str, until: Optional[float]) -> None:
        """Stays until a stream ends, or a time of time.monotonic(). It may end early: when its connection is lost, or when this
        caller has as many open as a server allows."""

        def take(response: http.client.HTTPResponse) -> None:
            with contextlib.suppress(OSError, http.client.HTTPException):
                while response.readline():
                    if until is not None and time.monotonic() >= until:
                        return

        try:
            self._exchange("GET", path, take, until=until)
        except LlmosError as e:
            if until is not None and time.monotonic() + _PAUSE_S >= until:
                return  # the caller looks a last time
            if e.code != 7:
                raise
            time.sleep(_CROWDED_S if until is None else min(_CROWDED_S, until - time.monotonic()))

    def _exchange(
        self, method: str, path: str, take: Callable[[http.client.HTTPResponse], _T], body: Optional[bytes] = None,
        headers: Mapping[str, str] = {}, until: Optional[float] = None, again: Sequence[int] = _AGAIN, patience: float = _PATIENCE_S,
    ) -> _T:  # fmt: skip
        """What take makes of an answer. The question is asked again for a while when no server answers it."""
        give_up, pause = time.monotonic() + patience, _PAUSE_S
        while True:
            connection, response, used = None, None, False
            try:
                connection, used = self._connection()
                if until is not None:
                    connection.sock.settimeout(max(0.001, min(_ANSWER_S, until - time.monotonic())))
                connection.request(method, "/api/v1" + path, body, {**self._identity.headers, **headers})
                response = connection.getresponse()
                if response.status == 200:
                    return take(response)
                refusal = _refusal(response.status, response.read())
                raise _Again(refusal) if response.status in again else refusal
            except (OSError, http.client.HTTPException, _Again) as e:
                why = e.why if isinstance(e, _Again) else _silent(str(e) or type(e).__name__)
                if time.monotonic() + pause > (give_up if until is None else min(give_up, until)):
                    raise why from None
            finally:
                if connection is not None:
                    self._leave(connection, response is not None and response.isclosed())
            if response is not None or not used:  # else the server may have closed it meanwhile
                time.sleep(pause)
                pause *= 2

    def _connection(self) -> Tuple[http.client.HTTPConnection, bool]:
        """A connection, and whether it has been used before."""
        with self._lock:
            if self._pid != os.getpid():  # a child must not speak on its parent's
                self._idle, self._pid = [], os.getpid()
            if self._idle:
                connection = self._idle.pop()
                connection.sock.settimeout(_ANSWER_S)
                return connection, True
        failed: List[str] = []
        for address in list(self._addresses):
            connection = http.client.HTTPConnection(address)
            try:
                connection.sock = self._identity.connect(address)
                connection.sock.settimeout(_ANSWER_S)
            except OSError as e:
                failed.append(f"{address}: {e}")
                continue
            if failed:  # next time the one that answers is asked first
                self._addresses = [address, *(a for a in self._addresses if a != address)]
            return connection, False
        raise _Again(_silent("; ".join(failed)))

    def _leave(self, connection: http.client.HTTPConnection, read: bool) -> None:
        """Keeps a connection for the next question, if its last answer has been read to the end."""
        with self._lock:
            if read and connection.sock is not None and len(self._idle) < _IDLE_MOST and self._pid == os.getpid():
                self._idle.append(connection)
                return
        connection.close()


def _silent(why: str) -> LlmosError:
    return LlmosError(f"no llmos server is reachable: {why}\nhint: to check the cluster, run: llmos status", 5)


def _refusal(status: int, body: bytes) -> LlmosError:
    try:
        said = json.loads(body)["error"]
    except (ValueError, KeyError, TypeError):
        said = {"message": f"the server responded with HTTP status {status}"}
    text = str(said.get("message", ""))
    if said.get("field"):
        text = f"{said['field']}: {text}"
    if said.get("hint"):
        text += f"\nhint: {said['hint']}"
    return LlmosError(text, _CODES.get(status, 1))


_known: Dict[str, Tuple[List[float], Servers]] = {}
_known_lock = threading.Lock()


def known() -> Optional[Servers]:
    """The cluster that the llmos program knows here, if its servers answer HTTP. None: the program has to be asked, and says what
    is wrong if it has no answer either. It also speaks for tasks, and with servers of earlier releases."""
    try:
        return found(0)
    except LlmosError:
        return None


def found(patience: float = _PATIENCE_S) -> Servers:
    """The same for those whom the program cannot help: it waits for a server, and raises what is wrong."""
    token = os.environ.get("LLMOS_TOKEN", "")
    if token and os.environ.get("LLMOS_CONTEXT"):
        raise LlmosError("LLMOS_TOKEN and LLMOS_CONTEXT are both set\nhint: unset one of the variables", 2)
    with _known_lock:
        try:
            at = None if token else folder()
            key = f"{os.environ.get('LLMOS_SERVER', '')} {token or at}"
            files = [at / name for name in ("client.json", "tls/ca.crt", "tls/node.crt", "tls/node.key")] if at else []
            if not token and os.environ.get("LLMOS_API") and not (files and files[0].exists()):
                return _of_task(os.environ["LLMOS_API"], patience)
            if not files and not token:
                raise FileNotFoundError("HOME is not set")
            times = [file.stat().st_mtime for file in files]
            if key not in _known or _known[key][0] != times:  # the program renews them
                if files and time.time() - times[2] > _RENEW_AFTER_S:
                    with contextlib.suppress(LlmosError):  # then they are used as they are
                        call(["status"])
                servers = Servers(of_token(token) if token else of_folder(files[0].parent))
                servers.learn(patience)
                _known[key] = (times, servers)
            return _known[key][1]
        except (OSError, ValueError, KeyError, AttributeError) as e:
            raise LlmosError(
                f"cannot load the cluster credentials: {e}\nhint: log in with llmos login TOKEN --server ADDR, or start a local cluster with llmos dev", 5,
            ) from None


def _of_task(path: str, patience: float) -> Servers:
    """The cluster of a task that has no credentials."""
    if path not in _known:
        servers = Servers(ByAgent(path))
        try:
            servers.learn(patience)
        except LlmosError as e:
            if e.code != 3:
                raise
            raise LlmosError("this node's agent is an older release that lets tasks submit jobs only with llmos run\nhint: upgrade the agent", 5) from None
        _known[path] = ([], servers)
    return _known[path][1]
