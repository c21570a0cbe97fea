"""Tests the structure of the package: its import graph, and the names that stored data refers to."""

import ast
import graphlib
import importlib
import unittest
from pathlib import Path

PACKAGE_DIR = Path(__file__).resolve().parent.parent / "src" / "llmos"

# Job commands and pickles from released SDKs contain these names. Public functions and classes are
# listed too, because a pickle names the private module that defines them.
STORED_NAMES = {
    "_checkpoint": ["StaleAttemptError", "checkpoint_dir", "checkpoint_saved", "resume_path", "resume_step", "saving", "should_save"],
    "_client": ["Job", "Result", "run"],
    "_error": ["LlmosError", "timeout_error"],
    "_functions": ["Results", "map", "submit"],
    "_hub": ["RankError"],
    "_kept": ["_Attempt", "_may_be_kept", "_stand_by", "restartable"],
    "_main": ["define", "main_globals"],
    "_raised": ["RemoteTraceback", "new_exception", "set_exception_state"],
    "_report": ["evaluating", "report"],
    "_task": ["Task", "epoch", "init", "job_dir", "local_rank", "local_world_size", "rank", "should_stop", "task", "world_size"],
    "_waiting": ["as_completed", "wait_any"],
    "_worker": ["main"],
}


def imported_modules(path):
    """Yield the package's modules that a file imports, including inside functions and for type checking."""
    for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
        if isinstance(node, ast.Import):
            names = [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            base = f"llmos.{node.module or ''}".rstrip(".") if node.level else node.module
            names = [f"{base}.{alias.name}" for alias in node.names]
        else:
            continue
        for name in names:
            package, _, rest = name.partition(".")
            module = rest.partition(".")[0]
            if package == "llmos":
                yield module if (PACKAGE_DIR / f"{module}.py").exists() else "__init__"


class ImportTest(unittest.TestCase):
    def test_import_graph_has_no_cycle(self):
        graph = {path.stem: set(imported_modules(path)) for path in PACKAGE_DIR.glob("*.py")}
        self.assertIn("_client", graph["_waiting"], "imported_modules() missed a known import")
        try:
            graphlib.TopologicalSorter(graph).prepare()
        except graphlib.CycleError as error:
            self.fail(f"import cycle: {' imports '.join(reversed(error.args[1]))}")

    def test_stored_names_stay_importable(self):
        for module, names in STORED_NAMES.items():
            for name in names:
                self.assertTrue(hasattr(importlib.import_module(f"llmos.{module}"), name), f"llmos.{module}.{name} does not exist")
