"""JAX's introduction to programs of several processes."""
import jax

jax.distributed.initialize()

import jax.numpy as jnp  # noqa: E402 - its documentation initializes first
from jax.experimental import multihost_utils  # noqa: E402

numbers = multihost_utils.process_allgather(jnp.ones(()) * (jax.process_index() + 1))
print(f"process {jax.process_index()} of {jax.process_count()}: the sum is {int(numbers.sum())}", flush=True)
