"""Calls the task API for the rounds of `llmos.torch.Sites`. The Go package `fsm/rounds` describes the protocol."""

from __future__ import annotations

import base64
import http.client
import json
import socket
import sys
import time
from dataclasses import dataclass
from typing import Any, Callable, Dict, List, Optional, Sequence, TypeVar

from ._error import LlmosError
from ._report import evaluating

_T = TypeVar("_T")

_FIRST_RETRY_DELAY_S = 0.1
_MAX_RETRY_DELAY_S = 2.0
_PART_PATIENCE_S = 30.0  # after this time, the site checks whether a newer snapshot has replaced a missing part
_NOTICE_INTERVAL_S = 60.0
_MAX_INTERNAL_ERRORS = 10
_RETRIED_STATUSES = (500, 503, 504)
_CODE_BY_STATUS = {400: 2, 404: 3, 403: 4, 409: 6, 422: 7}


class PartUnavailable(Exception):
    """The run no longer has a part, or no reachable node has it."""


class Conflict(LlmosError):
    """The request contradicts the record of the run."""


@dataclass(frozen=True)
class Settings:
    """The settings on which all sites agree."""

    parts: int
    every: int
    outer_rate: float
    outer_momentum: float
    layout_digest: bytes


@dataclass(frozen=True)
class Upload:
    """A snapshot or a contribution. Part N has the version `first_version + N`."""

    site: int
    round: int
    first_version: int
    is_complete: bool
    size: int
    weights_digest: bytes


@dataclass(frozen=True)
class Run:
    """The record of a run, as one site sees it."""

    site: int
    settings: Optional[Settings]
    closed: int
    step: int  # at the end of the last closed round
    has_sites: bool
    snapshots: List[Upload]
    next_snapshot: Optional[Upload]
    rounds: Dict[int, List[Upload]]
    contribution: Optional[Upload]  # the site's own, to the open round
    session: str
    member_round: int
    left_out_round: int
    left_out_reason: str
    missed_rounds: int  # in a row, also in earlier attempts

    def bytes_after(self, number: int) -> int:
        """Return the size of the contributions to the closed rounds after the given round."""
        return sum(upload.size for later, uploads in self.rounds.items() if later > number for upload in uploads)


def _parse_upload(fields: Dict[str, Any]) -> Upload:
    return Upload(
        site=fields["site"],
        round=int(fields["round"]),
        first_version=int(fields["first_version"]),
        is_complete=fields["missing_parts"] == 0,
        size=int(fields["size_bytes"]),
        weights_digest=base64.b64decode(fields["weights_sha256"]),
    )


def _parse_settings(fields: Dict[str, Any]) -> Settings:
    return Settings(
        parts=fields["parts"],
        every=int(fields["steps_per_round"]),
        outer_rate=float(fields["outer_rate"]),
        outer_momentum=float(fields["outer_momentum"]),
        layout_digest=base64.b64decode(fields["layout_sha256"]),
    )


def _parse_run(response: http.client.HTTPResponse) -> Run:
    body = json.loads(response.read())
    run = body["run"] or {}
    own: Dict[str, Any] = next((site for site in run.get("sites", []) if site["index"] == body["site"]), {})
    return Run(
        site=body["site"],
        settings=_parse_settings(run["settings"]) if run.get("settings") else None,
        closed=int(run.get("closed_round", 0)),
        step=int(run.get("step", 0)),
        has_sites=bool(run.get("sites")),
        snapshots=[_parse_upload(fields) for fields in run.get("snapshots", [])],
        next_snapshot=_parse_upload(run["next_snapshot"]) if run.get("next_snapshot") else None,
        rounds={int(r["number"]): [_parse_upload(fields) for fields in r["contributions"]] for r in run.get("rounds", [])},
        contribution=_parse_upload(own["contribution"]) if own.get("contribution") else None,
        session=own.get("session", ""),
        member_round=int(own.get("member_round", 0)),
        left_out_round=int(own.get("left_out_round", 0)),
        left_out_reason=own.get("left_out_reason", ""),
        missed_rounds=own.get("missed_rounds", 0),
    )


def read_exactly(source: http.client.HTTPResponse, into: memoryview) -> None:
    """Fill a buffer of bytes from a response."""
    while len(into) > 0:
        count = source.readinto(into)
        if count == 0:
            raise http.client.IncompleteRead(b"")
        into = into[count:]


class _Retry(Exception):
    """The agent or the servers cannot answer a request now."""


class _InternalError(_Retry):
    """The agent or a server has failed, for example to write a file. Waiting rarely helps."""


class RoundsClient:
    """A client of the task's API socket.

    A request waits for as long as the servers are unreachable. The job's `lost_after` setting limits that time, because
    the servers then end the attempt.
    """

    def __init__(self, socket_path: str, prints_notices: bool) -> None:
        self._socket_path = socket_path
        self._prints_notices = prints_notices
        self._waiting_since = time.monotonic()

    def begin_wait(self) -> None:
        """Report that the process waits for other sites, so that llmos does not take the job for hung."""
        self._waiting_since = time.monotonic()
        evaluating()

    def continue_wait(self, reason: str) -> None:
        """Repeat the report from time to time, and print why the wait takes so long."""
        if time.monotonic() - self._waiting_since < _NOTICE_INTERVAL_S:
            return
        self.begin_wait()
        if self._prints_notices:
            print(f"llmos: {reason}; for details, run: llmos why JOB", file=sys.stderr, flush=True)

    def get_run(self, await_round: int) -> Run:
        """Return the run. The call waits for a few seconds if the round `await_round` has not opened yet."""
        return self._call("GET", f"/v1/rounds?await={await_round}", [], _parse_run)

    def join(
        self, session: str, number: int, settings: Settings, weights_digest: bytes, grace: Optional[float], first_step: int = 0
    ) -> Run:
        """Join a round. If the round is not the open one, the result has no contribution for this session."""
        request = {
            "session": session,
            "round": number,
            "first_step": first_step,
            "weights_sha256": base64.b64encode(weights_digest).decode(),
            "grace_ms": 0 if grace is None else max(round(grace * 1000), 1),
            "settings": {
                "parts": settings.parts,
                "steps_per_round": settings.every,
                "outer_rate": settings.outer_rate,
                "outer_momentum": settings.outer_momentum,
                "layout_sha256": base64.b64encode(settings.layout_digest).decode(),
            },
        }
        return self._call("POST", "/v1/rounds", [memoryview(json.dumps(request).encode())], _parse_run)

    def put_part(self, session: str, version: int, data: Sequence[memoryview], is_finite: bool = True) -> None:
        """Store a part on this node. The call does nothing if the run no longer needs the part."""
        path = f"/v1/rounds/parts/{version}?session={session}" + ("" if is_finite else "&not_finite")
        try:
            self._call("PUT", path, data, lambda response: None)
        except PartUnavailable:
            pass

    def read_part(self, version: int, read: Callable[[http.client.HTTPResponse], _T]) -> _T:
        """Fetch a part and pass it to `read`, at most once. Raise `PartUnavailable` if the fetch or the read fails."""

        def read_once(response: http.client.HTTPResponse) -> _T:
            try:
                return read(response)
            except (OSError, http.client.HTTPException) as error:
                raise PartUnavailable(f"the agent has not sent a whole part: {error!r}") from error

        try:
            return self._call("GET", f"/v1/rounds/parts/{version}", [], read_once, _PART_PATIENCE_S)
        except _Retry as error:
            raise PartUnavailable(str(error)) from None

    def _call(
        self,
        method: str,
        path: str,
        body: Sequence[memoryview],
        read: Callable[[http.client.HTTPResponse], _T],
        patience: float = float("inf"),
    ) -> _T:
        deadline = time.monotonic() + patience
        delay = _FIRST_RETRY_DELAY_S
        internal_errors = 0
        while True:
            try:
                return self._call_once(method, path, body, read)
            except (_Retry, OSError, http.client.HTTPException) as error:  # the socket is closed while the agent restarts
                internal_errors += isinstance(error, _InternalError)
                if internal_errors > _MAX_INTERNAL_ERRORS:
                    raise LlmosError(f"cannot exchange a round: {error}", 1) from None
                if time.monotonic() > deadline:
                    raise _Retry(str(error)) from None
                self.continue_wait(f"this site is waiting for the cluster: {error}")
            time.sleep(delay)
            delay = min(2 * delay, _MAX_RETRY_DELAY_S)

    def _call_once(self, method: str, path: str, body: Sequence[memoryview], read: Callable[[http.client.HTTPResponse], _T]) -> _T:
        connection = http.client.HTTPConnection("agent")
        connection.sock = socket.socket(socket.AF_UNIX)
        try:
            connection.sock.settimeout(None)  # overrides socket.setdefaulttimeout
            connection.sock.connect(self._socket_path)
            connection.request(method, path, iter(body), {"Content-Length": str(sum(len(piece) for piece in body))})
            with connection.getresponse() as response:
                if response.status >= 300:
                    raise _to_exception(response)
                return read(response)
        finally:
            connection.close()


def _to_exception(response: http.client.HTTPResponse) -> Exception:
    error = json.loads(response.read())["error"]
    message = error["message"] + (f"; {error['hint']}" if error.get("hint") else "")
    if response.status in _RETRIED_STATUSES:
        return (_InternalError if response.status == 500 else _Retry)(error["message"])
    if error["kind"] == "ERROR_KIND_OUTDATED":
        return PartUnavailable(error["message"])
    if error["kind"] == "ERROR_KIND_CONFLICT":
        return Conflict(message, 6)
    return LlmosError(message, _CODE_BY_STATUS.get(response.status, 7))
