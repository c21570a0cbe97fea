"""A client for the cluster's HTTP API. The client uses the same cluster and credentials as the CLI."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import threading
import time
from typing import Any, Callable, Dict, List, Mapping, Optional, Sequence, Tuple, TypeVar, Union

from ._cli import run_cli
from ._credentials import AgentSocket, Credentials, context_dir, load_from_directory, load_from_token
from ._error import LlmosError
from ._version import __version__

_READ_TIMEOUT_S = 45.0  # longer than the 15 seconds between the heartbeats of an idle stream
_RETRY_TIMEOUT_S = 10.0  # how long to retry a request; longer than a leader election
_RETRY_DELAY_S = 0.1  # first delay between retries; doubles after each retry
_STREAM_RETRY_DELAY_S = 1.0  # delay before reopening a stream that the server rejected
_MAX_IDLE_CONNECTIONS = 8  # maximum number of connections that stay open for reuse
# If the client certificate is older than this, the SDK runs the CLI once. Any CLI command renews a
# certificate that has passed half of its lifetime.
_RENEW_AFTER_S = 7 * 24 * 3600.0

_RETRY_STATUSES = (503, 504)  # HTTP statuses after which the client retries a request
# Reports the SDK's release, so that newer servers can reject an outdated SDK with a clear error.
_RELEASE_HEADER = {"Llmos-Protocol": __version__.split(".")[1]}

_T = TypeVar("_T")

# Maps an HTTP status to the exit code that the CLI uses for the same error.
_EXIT_CODE_BY_STATUS = {400: 2, 401: 4, 403: 4, 404: 3, 409: 6, 413: 7, 415: 2, 422: 7, 429: 7, 501: 8, 503: 5, 504: 5}


class _RetryableError(Exception):
    """A failure that a retry can fix: no server responded, or the leader or a node is unavailable."""

    def __init__(self, error: LlmosError) -> None:
        super().__init__(error)
        self.error = error


class ApiClient:
    """Sends HTTP requests to the servers of one cluster. The client is thread-safe."""

    def __init__(self, credentials: Union[Credentials, AgentSocket]) -> None:
        self._credentials, self._addresses = credentials, credentials.addresses
        self._idle: List[http.client.HTTPConnection] = []
        self._lock, self._pid = threading.Lock(), os.getpid()

    @property
    def uses_agent(self) -> bool:
        """Whether this process is a task that sends its requests through the local agent."""
        return isinstance(self._credentials, AgentSocket)

    def request(self, method: str, path: str, body: Optional[bytes] = None, headers: Mapping[str, str] = {}) -> bytes:
        """Send a request and return the response body.

        The request must be idempotent, because the client may retry it.
        """
        return self._send_with_retries(method, path, lambda response: response.read(), body, headers)

    def discover_servers(self, retry_timeout: float) -> None:
        """Fetch the addresses of all servers, so that the client can fail over to another server.

        If LLMOS_SERVER is set, the client uses only the addresses in that variable.
        """
        body = self._send_with_retries("GET", "/status?local=true&fields=servers.addr", lambda response: response.read(), retry_timeout=retry_timeout)
        result = json.loads(body)
        if not os.environ.get("LLMOS_SERVER") and not self.uses_agent:
            discovered = [str(server["addr"]) for server in result["servers"] if server["addr"]]
            self._addresses = list(dict.fromkeys([*self._addresses, *discovered]))

    def get_json(self, path: str) -> Dict[str, Any]:
        """Send a GET request and return the decoded JSON response."""
        result: Dict[str, Any] = json.loads(self.request("GET", path))
        return result

    def download_output(self, path: str, name: str, max_bytes: int) -> Tuple[str, Optional[bytes]]:
        """Download a job's output, which must be a single file named `name`.

        Return the artifact version and the file's content. The content is `None` if the file is
        larger than `max_bytes`.
        """

        def read_response(response: http.client.HTTPResponse) -> Tuple[str, Optional[bytes]]:
            if response.msg.get_filename() != name:
                raise LlmosError(f"the job's output is not the file {name}", 3)
            too_large = int(response.headers["Content-Length"]) > max_bytes
            return response.headers.get("ETag", "").strip('"'), None if too_large else response.read()

        # Also retry after status 429, because a node serves at most 16 downloads at a time.
        return self._send_with_retries("GET", path, read_response, retry_statuses=(*_RETRY_STATUSES, 429))

    def watch(self, path: str, deadline: Optional[float]) -> None:
        """Block until a watch stream ends or `time.monotonic()` reaches `deadline`.

        The method can return early if the connection is lost, or if this user has reached the
        server's limit on open streams.
        """

        def read_response(response: http.client.HTTPResponse) -> None:
            with contextlib.suppress(OSError, http.client.HTTPException):
                while response.readline():
                    if deadline is not None and time.monotonic() >= deadline:
                        return

        try:
            self._send_with_retries("GET", path, read_response, deadline=deadline)
        except LlmosError as e:
            if deadline is not None and time.monotonic() + _RETRY_DELAY_S >= deadline:
                return  # the deadline has passed; the caller checks the job once more
            if e.code != 7:
                raise
            time.sleep(_STREAM_RETRY_DELAY_S if deadline is None else min(_STREAM_RETRY_DELAY_S, deadline - time.monotonic()))

    def _send_with_retries(
        self, method: str, path: str, read_response: Callable[[http.client.HTTPResponse], _T], body: Optional[bytes] = None,
        headers: Mapping[str, str] = {}, deadline: Optional[float] = None, retry_statuses: Sequence[int] = _RETRY_STATUSES,
        retry_timeout: float = _RETRY_TIMEOUT_S,
    ) -> _T:  # fmt: skip
        """Send a request, and return the result of calling `read_response` on the response.

        If no server responds, the method retries with exponential backoff for `retry_timeout`
        seconds.
        """
        retry_deadline, delay = time.monotonic() + retry_timeout, _RETRY_DELAY_S
        while True:
            connection, response, reused = None, None, False
            try:
                connection, reused = self._get_connection()
                if deadline is not None:
                    connection.sock.settimeout(max(0.001, min(_READ_TIMEOUT_S, deadline - time.monotonic())))
                connection.request(method, "/api/v1" + path, body, {**_RELEASE_HEADER, **self._credentials.headers, **headers})
                response = connection.getresponse()
                if response.status == 200:
                    return read_response(response)
                rejection = _error_from_response(response.status, response.read())
                raise _RetryableError(rejection) if response.status in retry_statuses else rejection
            except (OSError, http.client.HTTPException, _RetryableError) as e:
                error = e.error if isinstance(e, _RetryableError) else _unreachable_error(str(e) or type(e).__name__)
                if time.monotonic() + delay > (retry_deadline if deadline is None else min(retry_deadline, deadline)):
                    raise error from None
            finally:
                if connection is not None:
                    self._release_connection(connection, response is not None and response.isclosed())
            # Retry without a delay if a reused connection failed before the response, because the
            # server may have closed that idle connection.
            if response is not None or not reused:
                time.sleep(delay)
                delay *= 2

    def _get_connection(self) -> Tuple[http.client.HTTPConnection, bool]:
        """Return a connection to a server, and whether the connection was reused from the idle pool."""
        with self._lock:
            if self._pid != os.getpid():  # a forked child must not use its parent's connections
                self._idle, self._pid = [], os.getpid()
            if self._idle:
                connection = self._idle.pop()
                connection.sock.settimeout(_READ_TIMEOUT_S)
                return connection, True
        failed: List[str] = []
        for address in list(self._addresses):
            connection = http.client.HTTPConnection(address)
            try:
                connection.sock = self._credentials.connect(address)
                connection.sock.settimeout(_READ_TIMEOUT_S)
            except OSError as e:
                failed.append(f"{address}: {e}")
                continue
            if failed:  # try the reachable server first next time
                self._addresses = [address, *(a for a in self._addresses if a != address)]
            return connection, False
        raise _RetryableError(_unreachable_error("; ".join(failed)))

    def _release_connection(self, connection: http.client.HTTPConnection, fully_read: bool) -> None:
        """Return a connection to the idle pool if its response was fully read. Otherwise, close it."""
        with self._lock:
            if fully_read and connection.sock is not None and len(self._idle) < _MAX_IDLE_CONNECTIONS and self._pid == os.getpid():
                self._idle.append(connection)
                return
        connection.close()


def _unreachable_error(reason: str) -> LlmosError:
    return LlmosError(f"no llmos server is reachable: {reason}\nhint: to check the cluster, run: llmos status", 5)


def _error_from_response(status: int, body: bytes) -> LlmosError:
    try:
        error = json.loads(body)["error"]
    except (ValueError, KeyError, TypeError):
        error = {"message": f"the server responded with HTTP status {status}"}
    text = str(error.get("message", ""))
    if error.get("field"):
        text = f"{error['field']}: {text}"
    if error.get("hint"):
        text += f"\nhint: {error['hint']}"
    return LlmosError(text, _EXIT_CODE_BY_STATUS.get(status, 1))


_clients: Dict[str, Tuple[List[float], ApiClient]] = {}
_clients_lock = threading.Lock()


def try_get_client() -> Optional[ApiClient]:
    """Return a client for the current cluster, or `None` if the HTTP API is unavailable.

    After `None`, the caller falls back to the CLI. The CLI prints a detailed error if it cannot reach the cluster either.
    """
    try:
        return get_client(0)
    except LlmosError:
        return None


def get_client(retry_timeout: float = _RETRY_TIMEOUT_S) -> ApiClient:
    """Return a client for the current cluster, for operations that cannot fall back to the CLI.

    Wait up to `retry_timeout` seconds for a server, and raise `LlmosError` on failure.
    """
    token = os.environ.get("LLMOS_TOKEN", "")
    if token and os.environ.get("LLMOS_CONTEXT"):
        raise LlmosError("LLMOS_TOKEN and LLMOS_CONTEXT are both set\nhint: unset one of the variables", 2)
    with _clients_lock:
        try:
            directory = None if token else context_dir()
            key = f"{os.environ.get('LLMOS_SERVER', '')} {token or directory}"
            files = [directory / name for name in ("client.json", "tls/ca.crt", "tls/node.crt", "tls/node.key")] if directory else []
            if not token and os.environ.get("LLMOS_API") and not (files and files[0].exists()):
                return _get_task_client(os.environ["LLMOS_API"], retry_timeout)
            if not files and not token:
                raise FileNotFoundError("HOME is not set")
            mtimes = [file.stat().st_mtime for file in files]
            # Reload the credentials if their files have changed, for example after a renewal.
            if key not in _clients or _clients[key][0] != mtimes:
                if files and time.time() - mtimes[2] > _RENEW_AFTER_S:
                    with contextlib.suppress(LlmosError):  # if the renewal fails, use the existing certificate
                        run_cli(["status"])
                client = ApiClient(load_from_token(token) if token else load_from_directory(files[0].parent))
                client.discover_servers(retry_timeout)
                _clients[key] = (mtimes, client)
            return _clients[key][1]
        except (OSError, ValueError, KeyError, AttributeError) as e:
            raise LlmosError(
                f"cannot load the cluster credentials: {e}\nhint: log in with llmos login TOKEN --server ADDR, or start a local cluster with llmos dev", 5,
            ) from None


def _get_task_client(path: str, retry_timeout: float) -> ApiClient:
    """Return a client that sends requests through the agent, for a task without credentials."""
    if path not in _clients:
        client = ApiClient(AgentSocket(path))
        client.discover_servers(retry_timeout)
        _clients[path] = ([], client)
    return _clients[path][1]
