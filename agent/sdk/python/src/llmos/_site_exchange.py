"""Takes one site through the rounds of its run. The Go package `fsm/rounds` describes the protocol."""

from __future__ import annotations

import dataclasses
import functools
import hashlib
import secrets
import sys
import time
from http.client import HTTPResponse
from typing import Callable, List, Optional, Tuple

from ._error import LlmosError
from ._rounds import Conflict, PartUnavailable, RoundsClient, Run, Settings, Upload, read_exactly
from ._site_layout import Layout, describe_difference
from ._site_ranks import Ranks
from ._site_weights import SharedWeights, hash_buffers

# A site that keeps missing rounds wastes its GPUs, and makes the others wait. It gets one restart, which can cure a slow host.
_MISSED_ROUNDS_BEFORE_RESTART = 3
_MAX_MISSED_ROUNDS = 6
_MAX_CHASES = 100  # times that the others can close further rounds while a site catches up
_REPLAN_DELAY_S = 0.5

NOT_FINITE = "LEFT_OUT_REASON_NOT_FINITE"
_OTHER_WEIGHTS = "LEFT_OUT_REASON_OTHER_WEIGHTS"
_LATE = "LEFT_OUT_REASON_LATE"
_CAUSES_AND_FIXES = {
    NOT_FINITE: ("its weights are not finite", "lower the learning rate, or check this site's data"),
    _OTHER_WEIGHTS: ("it started from other weights", "check the memory of this site's hosts"),
    _LATE: ("its contribution did not arrive in time", "give this site smaller batches, or pass a longer grace to Sites"),
}


def _explain(reason: str) -> Tuple[str, str]:
    return _CAUSES_AND_FIXES.get(reason, _CAUSES_AND_FIXES[_LATE])


def _check_missed_rounds(run: Run, limit: int) -> None:
    if run.missed_rounds < limit:
        return
    cause, fix = _explain(run.left_out_reason)
    raise LlmosError(f"site {run.site} was left out of {run.missed_rounds} rounds in a row, because {cause}; {fix}", 1)


class Exchange:
    """One site's side of the protocol. Every method is a collective operation.

    Rank 0 reads the run's record and passes it on, so all ranks make the same decisions. Each rank moves its own parts.
    """

    def __init__(
        self,
        socket_path: str,
        ranks: Ranks,
        layout: Layout,
        every: int,
        outer_rate: float,
        outer_momentum: float,
        grace: Optional[float],
        first_step: int,
    ) -> None:
        self._client = RoundsClient(socket_path, prints_notices=ranks.rank == 0)
        self._ranks = ranks
        self._description = layout.description
        self._layout_text = "\n".join(layout.description).encode()
        self._settings = Settings(ranks.count, every, outer_rate, outer_momentum, hashlib.sha256(self._layout_text).digest())
        self._grace = grace
        self._first_step = first_step
        self._session = ranks.from_first(lambda: secrets.token_hex(8))
        self._applied: Optional[int] = None  # the round whose result the shared weights are; None if unknown
        self._prefers_snapshot = False
        self._checks_for_equal_data = True
        self.weights = SharedWeights(layout, ranks, outer_rate, outer_momentum)
        self.members: List[int] = []
        """The sites whose contributions the last closed round includes."""
        self.step = first_step
        """The number of steps that the shared weights include."""
        self.has_contributed = False
        self._client.begin_wait()
        run = self._get_run(0)
        _check_missed_rounds(run, _MAX_MISSED_ROUNDS)
        self._is_last_chance = run.missed_rounds >= _MISSED_ROUNDS_BEFORE_RESTART
        if run.session and run.settings == self._settings:  # nobody must wait for the site's earlier processes
            run = self._request_join(0, self.weights.digest())
        self.contribution = self._join_open_round(run)
        """The site's contribution to the round for which it trains."""

    def finish_round(self) -> Optional[str]:
        """Contribute the model's change, apply the closed rounds, and join the next round.

        Return the reason if the round has left the contribution out.
        """
        number = self.contribution.round
        self._client.begin_wait()
        is_finite = self.weights.encode_change()
        self._client.put_part(self._session, self.contribution.first_version + self._ranks.rank, self.weights.contribution, is_finite)
        run = self._await_close(number)
        reason = None
        if run.member_round == number:
            self.has_contributed = True
            self._is_last_chance = False
        else:
            reason = run.left_out_reason if run.left_out_round == number else _LATE
            self._handle_left_out(run, number, reason)
        self.contribution = self._join_open_round(run)
        return reason

    def say(self, text: str) -> None:
        """Print a notice once for the whole site."""
        if self._ranks.rank == 0:
            print(f"llmos: {text}", file=sys.stderr, flush=True)

    def _get_run(self, await_round: int) -> Run:
        return self._ranks.from_first(lambda: self._client.get_run(await_round))

    def _request_join(self, number: int, digest: bytes) -> Run:
        arguments = (self._session, number, self._settings, digest, self._grace, self._first_step)
        return self._ranks.from_first(lambda: self._client.join(*arguments))

    def _await_close(self, number: int) -> Run:
        while True:
            run = self._get_run(number + 1)
            lacks_initial_weights = not run.snapshots and run.next_snapshot is None
            if lacks_initial_weights:  # the site that was to store them is gone
                self._check_settings(run)
                self._join(run)
            elif run.closed + 1 != number or not self._has_joined(run):
                return run
            self._client.continue_wait(f"site {run.site} is waiting for round {number} to close")

    def _has_joined(self, run: Run) -> bool:
        return run.contribution is not None and run.session == self._session

    def _handle_left_out(self, run: Run, number: int, reason: str) -> None:
        cause, _ = _explain(reason)
        self.say(f"round {number} left out site {run.site}, because {cause}; the site continues from the shared weights")
        if reason == _OTHER_WEIGHTS:
            self._applied = None

    def _join_open_round(self, run: Run) -> Upload:
        """Bring the shared weights and the model up to date, and join the open round."""
        chases = 0
        last_closed = run.closed
        while True:
            chases += run.closed > last_closed
            last_closed = run.closed
            if chases > _MAX_CHASES:
                raise LlmosError(f"site {run.site} cannot catch up, because its link is too slow; pass a larger every to Sites", 1)
            self._check_settings(run)
            if not run.snapshots:
                self._applied = None
            if run.snapshots and not self._catch_up(run):
                time.sleep(_REPLAN_DELAY_S)
                run = self._get_run(0)
            elif not run.snapshots and run.next_snapshot is not None and run.next_snapshot.site != run.site:
                self._client.continue_wait(f"site {run.site} is waiting for the initial weights from site {run.next_snapshot.site}")
                run = self._get_run(1)
            else:
                joined = self._join(run)
                if self._can_train(joined, run):
                    break
                run = joined
        _check_missed_rounds(joined, _MAX_MISSED_ROUNDS if self._is_last_chance else _MISSED_ROUNDS_BEFORE_RESTART)
        assert joined.contribution is not None
        self.step = joined.step
        self.weights.copy_to_model()
        return joined.contribution

    def _can_train(self, joined: Run, before: Run) -> bool:
        """Return whether the shared weights are those of the round that the site has joined."""
        if not self._has_joined(joined) or joined.closed != before.closed:
            return False
        if before.snapshots:
            return True
        first = joined.snapshots[0] if joined.snapshots else joined.next_snapshot
        assert joined.contribution is not None
        if first is None or first.weights_digest != joined.contribution.weights_digest:
            return False
        self._applied = 0
        return True

    def _join(self, run: Run) -> Run:
        """Join the round that `run` shows as open, and store a snapshot if the site must do so."""
        digest = self.weights.digest()
        try:
            run = self._request_join(run.closed + 1, digest)
        except Conflict:  # a site with other settings has just started the run
            return self._get_run(1)
        snapshot = run.next_snapshot
        is_own = snapshot is not None and snapshot.site == run.site and snapshot.weights_digest == digest
        if snapshot is not None and is_own and not snapshot.is_complete:
            self._client.put_part(self._session, snapshot.first_version + self._ranks.rank, self.weights.snapshot)
            if self._ranks.rank == 0:
                self._client.put_part(self._session, snapshot.first_version + self._ranks.count, [memoryview(self._layout_text)])
        return run

    def _check_settings(self, run: Run) -> None:
        own, other = self._settings, run.settings
        if other is not None and not run.has_sites:  # the first site of a continued run chooses the length of a round
            other = dataclasses.replace(other, every=own.every)
        if other is None or other == own or not run.snapshots:
            return
        names = {"parts": "the number of processes", "every": "every", "outer_rate": "outer_rate", "outer_momentum": "outer_momentum"}
        differences = [
            f"{name} is {getattr(own, field)} in this site and {getattr(other, field)} in the run"
            for field, name in names.items()
            if getattr(own, field) != getattr(other, field)
        ]
        if other.layout_digest != own.layout_digest:
            version = run.snapshots[-1].first_version + other.parts
            differences.append(self._ranks.from_first(lambda: self._describe_other_layout(version)))
        raise ValueError(f"site {run.site} cannot join the run: {'; '.join(differences)}. All sites need the same model and settings.")

    def _describe_other_layout(self, version: int) -> str:
        try:
            text = self._client.read_part(version, lambda response: response.read())
        except PartUnavailable as error:
            return f"the parameters differ, and the run's list of parameters is unavailable: {error}"
        return describe_difference(self._description, text.decode().split("\n"))

    def _catch_up(self, run: Run) -> bool:
        """Apply the closed rounds, after a snapshot if that is better. Return `False` if a part is unavailable."""
        start = self._applied
        snapshot = run.snapshots[-1]
        if self._needs_snapshot(run):
            self._applied = None
            if self.weights.digest() != snapshot.weights_digest and not self._on_all_ranks(lambda: self._read_snapshot(snapshot)):
                return False
            self._applied = snapshot.round
        assert self._applied is not None
        for number in range(self._applied + 1, run.closed + 1):
            contributions = run.rounds[number]
            if not self._on_all_ranks(functools.partial(self._sum_contributions, contributions)):
                self._prefers_snapshot = True
                return False
            self.weights.apply_mean(len(contributions))
            self._applied = number
        self._prefers_snapshot = False
        self.members = [upload.site for upload in run.rounds.get(run.closed, [])]
        if run.closed > 0 and (start is None or start + 1 < run.closed):
            self.say(f"site {run.site} has caught up with round {run.closed}")
        return True

    def _needs_snapshot(self, run: Run) -> bool:
        newest = run.snapshots[-1]
        if self._applied is None or not run.snapshots[0].round <= self._applied <= run.closed:
            return True
        if newest.round <= self._applied:
            return False
        return self._prefers_snapshot or newest.size + run.bytes_after(newest.round) < run.bytes_after(self._applied)

    def _on_all_ranks(self, read: Callable[[], None]) -> bool:
        problem = ""
        try:
            read()
        except PartUnavailable as error:
            problem = str(error)
        problems = [text for text in self._ranks.gather(problem) if text]
        self._client.continue_wait(f"this site is catching up: {problems[0]}" if problems else "this site is downloading rounds")
        return not problems

    def _read_snapshot(self, snapshot: Upload) -> None:
        def read(response: HTTPResponse) -> None:
            for buffer in self.weights.snapshot:
                read_exactly(response, buffer)

        self._client.read_part(snapshot.first_version + self._ranks.rank, read)

    def _sum_contributions(self, contributions: List[Upload]) -> None:
        def add(response: HTTPResponse) -> None:
            self.weights.add_contribution(functools.partial(read_exactly, response))

        compares = self._checks_for_equal_data and self._ranks.rank == 0 and len(contributions) > 1
        digests = set()
        self.weights.begin_round()
        for upload in contributions:
            self._client.read_part(upload.first_version + self._ranks.rank, add)
            if compares:
                digests.add(hash_buffers(self.weights.contribution))
        if compares and any(self.weights.contribution[0]):  # with a learning rate of 0, equal changes mean nothing
            self._checks_for_equal_data = False
            if len(digests) < len(contributions):
                self.say("warning: two sites have made identical changes, so they train on the same data; select it by sites.index")
