"""Lets jax.distributed.initialize(), without arguments, find the other ranks of a task of llmos.

JAX reads its place from no variables of its own. It asks classes that it knows, one for each kind of
cluster, and takes in those that others define (jax/_src/clusters/cluster.py). Python imports a module of this
name when it starts (its module site); this one waits until JAX loads its classes, and adds one. It leaves
sys.path as it would be without it, and runs the sitecustomize that it stands in front of.

It also has Python write the stacks of its threads at the signal that a task gets whose attempt hangs, and provides
the llmos SDK to a job that has not installed it."""

import os
import sys


class _BesideJAX:
    """Finds no module. It is there to see that of JAX's clusters be loaded."""

    name = "jax._src.clusters"

    @classmethod
    def find_spec(cls, name, path=None, target=None):
        if name != cls.name:
            return None
        sys.meta_path.remove(cls)
        from importlib.util import find_spec

        spec = find_spec(name)
        if spec is not None and spec.loader is not None:
            load = spec.loader.exec_module

            def load_and_add(module):
                load(module)
                _add(module)

            spec.loader.exec_module = load_and_add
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
        sys.meta_path.insert(0, _BesideJAX)
if sys.version_info >= (3, 4):
    _tell_stacks()
    _hand_on()
