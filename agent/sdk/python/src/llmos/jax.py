"""Initialize multi-process JAX in an llmos job::

    import llmos.jax
    llmos.jax.init()

After the call, `jax.devices()` returns the devices of all ranks, and `jax.process_index()` returns this process's rank.
"""

from __future__ import annotations

import jax

from ._task import init as _init
from ._task import restore_sigterm_handler


def init() -> None:
    """Call `llmos.init()`, and connect this process to the job's JAX coordinator.

    Call this function before any other JAX function. A job with one rank does not use a coordinator.
    """
    this_task = _init()
    if this_task.world_size == 1:
        return
    if this_task.master_port is None:
        raise RuntimeError("cannot initialize distributed training: MASTER_PORT is not set")
    jax.distributed.initialize(
        coordinator_address=f"{this_task.master_addr}:{this_task.master_port}",
        num_processes=this_task.world_size,
        process_id=this_task.rank,
    )
    restore_sigterm_handler()  # JAX's preemption service has replaced the SIGTERM handler
