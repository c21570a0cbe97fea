"""Initialize multi-process JAX in an llmos job::

    import llmos.jax
    llmos.jax.init()

After the call, `jax.devices()` returns the devices of all ranks, and `jax.process_index()` returns this process's rank.
"""

from __future__ import annotations

import jax

from ._task import init as _init
from ._task import take_signal_back


def init() -> None:
    """Call `llmos.init()`, and connect this process to the job's JAX coordinator.

    Call this function before any other JAX function. A job with one rank does not use a coordinator.
    """
    me = _init()
    if me.world_size == 1:
        return
    if me.master_port is None:
        raise RuntimeError("cannot initialize distributed training: MASTER_PORT is not set")
    jax.distributed.initialize(
        coordinator_address=f"{me.master_addr}:{me.master_port}",
        num_processes=me.world_size,
        process_id=me.rank,
    )
    take_signal_back()  # JAX's preemption service has taken SIGTERM
