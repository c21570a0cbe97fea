"""Lets jax.distributed.initialize(), without arguments, find the other ranks of a task of llmos.

JAX reads its place from no variables of its own. It asks classes that it knows, one for each kind of
cluster, and takes in those that others define (jax/_src/clusters/cluster.py). Python imports a module of this
name when it starts (its module site); this one waits until JAX loads its classes, and adds one. It leaves
sys.path as it would be without it, and runs the sitecustomize that it stands in front of.

It also has Python write the stacks of its threads at the signal that a task gets whose attempt hangs, and provides
the llmos SDK to a job that has not installed it. In an array job, it reports which model a Hugging Face Trainer ends with."""

import os
import sys


class _AfterImport:
    """A finder that finds no module itself. It passes the named module to a function once the module is loaded."""

    def __init__(self, name, function):
        self.name = name
        self.function = function
        self.is_searching = False

    def find_spec(self, name, path=None, target=None):
        if name != self.name or self.is_searching:
            return None
        from importlib.util import find_spec

        self.is_searching = True
        try:
            spec = find_spec(name)
        finally:
            self.is_searching = False
        if spec is not None and spec.loader is not None:
            load = spec.loader.exec_module

            def load_and_call(module):
                load(module)
                if module.__name__ == name:  # a loader can serve several modules
                    self.function(module)

            spec.loader.exec_module = load_and_call
        return spec


class _BundledSDK:
    """Finds the agent's copy of the SDK, unless any other finder has the package."""

    directory = os.path.join(os.path.dirname(os.path.abspath(__file__)), "llmos-sdk")

    @classmethod
    def find_spec(cls, name, path=None, target=None):
        if name != "llmos":
            return None
        from importlib.machinery import PathFinder

        for finder in sys.meta_path[sys.meta_path.index(cls) + 1 :]:
            spec = finder.find_spec(name, path, target) if hasattr(finder, "find_spec") else None
            if spec is not None:
                return spec
        return PathFinder.find_spec(name, [cls.directory])


def _add(clusters):
    class LlmosCluster(clusters.ClusterEnv):
        """The tasks of an attempt, each a process with all of its own devices."""

        name = "llmos"

        @classmethod
        def is_env_present(cls):
            return all(os.environ.get(name) for name in ("LLMOS_TASK_ID", "RANK", "WORLD_SIZE", "MASTER_ADDR", "MASTER_PORT"))

        @classmethod
        def get_coordinator_address(cls, timeout_secs=None, override_coordinator_port=None):
            host = os.environ["MASTER_ADDR"]
            return "%s:%s" % ("[%s]" % host if ":" in host else host, override_coordinator_port or os.environ["MASTER_PORT"])

        @classmethod
        def get_process_count(cls):
            return int(os.environ["WORLD_SIZE"])

        @classmethod
        def get_process_id(cls):
            return int(os.environ["RANK"])


def _describe_best_model(args, state):
    """Returns the step and the metrics of the checkpoint that the Trainer has loaded at the end, or ""."""
    checkpoint = state.best_model_checkpoint
    if not args.load_best_model_at_end or checkpoint is None or not os.path.isdir(checkpoint):
        return ""
    step = int(str(checkpoint).rpartition("-")[2])
    values = {}
    for entry in state.log_history:
        if entry.get("step", 0) <= step and "train_runtime" not in entry:
            values.update(entry)
    words = ["step=%d" % step]
    for name in sorted(values, key=lambda name: not name.startswith("eval_")):  # the agent keeps the first 32
        is_timing = name.endswith(("_runtime", "_per_second"))
        if name != "step" and not is_timing and isinstance(values[name], (int, float)) and len(name.split()) == 1:
            words.append("%s=%r" % (name, float(values[name])))
    return " ".join(words[:33])


def _watch_trainer(callbacks):
    """Prints the lines that proto/taskconventions/trainer_output.go reads. The Trainer's own output does not show
    whether load_best_model_at_end is set."""
    handler = getattr(callbacks, "CallbackHandler", None)
    original = getattr(handler, "on_train_end", None)
    if original is None:
        return
    has_reported = False

    def on_train_end(self, args, state, *more, **options):
        nonlocal has_reported
        try:
            best = _describe_best_model(args, state) if state.is_world_process_zero else ""
        except (AttributeError, TypeError, ValueError):
            best = ""  # an unknown version of the Trainer must still finish
        if best:
            print("\nllmos: the Trainer ended with its best model: " + best, flush=True)
        elif has_reported:
            print("\nllmos: the Trainer ended with its last model", flush=True)
        has_reported = bool(best)
        return original(self, args, state, *more, **options)

    handler.on_train_end = on_train_end


def _tell_stacks():
    """The number is that of agent/exec/stop."""
    try:
        import faulthandler

        faulthandler.register(62, file=2, all_threads=True)
    except (ImportError, AttributeError, OSError, RuntimeError, TypeError, ValueError):
        pass  # the program runs as well without


def _hand_on():
    """Runs the sitecustomize that Python would have found."""
    from importlib.machinery import PathFinder
    from importlib.util import module_from_spec

    here = os.path.dirname(os.path.abspath(__file__))
    sys.path[:] = [folder for folder in sys.path if folder != here]
    spec = PathFinder.find_spec("sitecustomize", sys.path)
    if spec is not None and spec.loader is not None:
        module = sys.modules["sitecustomize"] = module_from_spec(spec)
        spec.loader.exec_module(module)


if sys.version_info >= (3, 9):  # JAX and the SDK need a newer one
    sys.meta_path.append(_BundledSDK)
    if os.environ.get("LLMOS_FRAMEWORK", "jax") == "jax":
        sys.meta_path.insert(0, _AfterImport("jax._src.clusters", _add))
    if "LLMOS_ARRAY_INDEX" in os.environ:
        sys.meta_path.insert(0, _AfterImport("transformers.trainer_callback", _watch_trainer))
if sys.version_info >= (3, 4):
    _tell_stacks()
    _hand_on()
