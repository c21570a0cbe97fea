"""Puts the program and what belongs to it into the wheel; see pyproject.toml.

LLMOS_TREE names the folder of a release build, of which LLMOS_TAG says where it runs. Without them the program is
built for this machine.
"""

import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

HERE = os.path.dirname(os.path.abspath(__file__))


def version() -> str:
    return subprocess.run([os.path.join(HERE, "version")], check=True, text=True, stdout=subprocess.PIPE).stdout.strip()


class ProgramHook(BuildHookInterface):
    """Adds the program as a script, and jobs, docs and units below lib/llmos, where README.md finds them."""

    def initialize(self, _version: str, build_data: dict) -> None:
        tree = os.environ.get("LLMOS_TREE") or self.build()
        platform = os.environ.get("LLMOS_TAG") or sysconfig.get_platform().replace("-", "_").replace(".", "_")
        build_data["pure_python"] = False
        build_data["tag"] = f"py3-none-{platform}"
        binary = "llmos.exe" if platform.startswith("win") else "llmos"
        build_data["shared_scripts"][os.path.join(tree, "bin", binary)] = binary
        if "linux" in platform:
            build_data["shared_scripts"][os.path.join(tree, "bin", "llmos-gpu-check")] = "llmos-gpu-check"
        linux_only = ("bin/charlm", "deploy", "test") if "linux" in platform else ()
        for name in ("README.md", "CHANGELOG.md", "THIRD_PARTY_NOTICES", "docs", *linux_only):
            build_data["shared_data"][os.path.join(tree, name)] = f"lib/llmos/{name}"

    def build(self) -> str:
        if not shutil.which("go"):
            sys.exit("cannot build llmos from source because Go is not installed; install Go 1.27 or later, or install llmos from a release wheel")
        self.made = tempfile.mkdtemp(prefix="llmos-wheel-")
        subprocess.run([os.path.join(HERE, "tree"), self.made], check=True)
        return self.made

    def finalize(self, _version: str, _build_data: dict, _artifact: str) -> None:
        if made := getattr(self, "made", None):
            shutil.rmtree(made)
