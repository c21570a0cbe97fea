"""Initialize multi-worker TensorFlow in an llmos job::

    import llmos.tensorflow
    strategy = llmos.tensorflow.strategy()

The job must set `framework: tensorflow`, so that llmos sets `TF_CONFIG`. To report progress, pass
`callbacks=[llmos.tensorflow.Reporter(steps)]` to `model.fit`.
"""

from __future__ import annotations

from typing import Any, Mapping, Optional

import tensorflow as tf

from ._report import report
from ._task import init as _init
from ._task import should_stop


def strategy() -> Any:
    """Call `llmos.init()`, and return a `MultiWorkerMirroredStrategy` for the job's workers.

    In a job with one rank, the function returns TensorFlow's default strategy. Call this function before any other
    TensorFlow function.
    """
    if _init().world_size == 1:
        return tf.distribute.get_strategy()
    return tf.distribute.MultiWorkerMirroredStrategy()


class Reporter(tf.keras.callbacks.Callback):  # type: ignore[misc]
    """A Keras callback that reports progress to llmos and stops training when `llmos.should_stop()` returns `True`.

    - `steps`: The total number of training steps, if you know the total.
    - `first`: The number of steps that are already complete, such as `llmos.resume_step()`.
    """

    def __init__(self, steps: Optional[int] = None, first: int = 0) -> None:
        super().__init__()
        self._steps = steps
        self._step = first

    def on_train_batch_end(self, batch: int, logs: Optional[Mapping[str, Any]] = None) -> None:
        """Report the step and the metrics in `logs`. Keras calls this method after each batch."""
        self._step += 1
        values = {k: float(v) for k, v in (logs or {}).items() if k != "loss"}
        loss = (logs or {}).get("loss")
        report(step=self._step, steps=self._steps, loss=None if loss is None else float(loss), **values)
        if should_stop():
            self.model.stop_training = True
