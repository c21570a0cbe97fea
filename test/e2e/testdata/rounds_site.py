"""Takes part in rounds without PyTorch. Each argument is an action, or INDEX=ACTION for only one site.

ok: contribute to the open round, and wait for its close. nan: the same, with a contribution that is not finite.
join: join the open round. hold: wait for the end of the job.
"""

import os
import signal
import sys
from typing import List

from llmos._rounds import RoundsClient, Run, Settings

SESSION = "session"
DIGEST = bytes(32)
SETTINGS = Settings(parts=1, every=50, outer_rate=1.0, outer_momentum=0.0, layout_digest=DIGEST)
GRACE_S = 3600.0

client = RoundsClient(os.environ["LLMOS_API"], prints_notices=False)


def random_part(mebibytes: int) -> List[memoryview]:
    return [memoryview(os.urandom(mebibytes << 20))]


def join() -> Run:
    run = client.join(SESSION, client.get_run(0).closed + 1, SETTINGS, DIGEST, GRACE_S)
    snapshot = run.next_snapshot
    if snapshot is not None and snapshot.site == run.site and not snapshot.is_complete:
        client.put_part(SESSION, snapshot.first_version, random_part(4))
        client.put_part(SESSION, snapshot.first_version + 1, [memoryview(b"layout")])
    return run


def contribute(is_finite: bool) -> None:
    own = join().contribution
    assert own is not None
    client.put_part(SESSION, own.first_version, random_part(1), is_finite)
    while client.get_run(own.round + 1).closed < own.round:
        pass


def await_sites(count: int) -> None:
    """Wait until the first round awaits all sites, also those whose jobs start late."""
    join()
    while client._call("GET", "/v1/rounds", [], lambda response: response.read().count(b'"session"')) < count:
        pass


await_sites(int(os.environ.get("SITES", "1")))
for argument in sys.argv[1:]:
    index, _, action = argument.rpartition("=")
    if index not in ("", os.environ.get("LLMOS_ARRAY_INDEX")):
        continue
    if action == "join":
        join()
    elif action == "hold":
        signal.pause()
    else:
        contribute(action == "ok")
