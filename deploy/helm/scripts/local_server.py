"""Runs the llmos CLI with the certificate of the server in this pod, which has all permissions."""

import json
import os
import subprocess
from pathlib import Path
from typing import Any

# A read-only mount of the data directory. Only the server may renew the certificate, but the CLI would try too.
DATA = Path("/readonly/server")


class CommandError(Exception):
    pass


def _create_client_dir() -> None:
    client = Path(os.environ["LLMOS_CLIENT_DIR"])
    if (client / "tls").is_symlink():
        return
    if not (DATA / "identity.json").exists():
        raise CommandError("the server has not joined a cluster yet")
    cluster = json.loads((DATA / "identity.json").read_text())["cluster_id"]
    client.mkdir(mode=0o700, exist_ok=True)
    (client / "client.json").write_text(json.dumps({"cluster_id": cluster, "servers": ["127.0.0.1:7300", *os.environ["LLMOS_JOIN"].split(",")]}))
    (client / "tls").symlink_to(DATA / "tls")  # The link follows certificate renewals.


def run(*arguments: str) -> str:
    """Returns the command's standard output. An error never contains that output, which can be a token."""
    _create_client_dir()
    result = subprocess.run(["llmos", *arguments], capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise CommandError(f"llmos {' '.join(arguments)} exited with code {result.returncode}: {result.stderr.strip()}")
    return result.stdout.strip()


def query(*arguments: str) -> Any:
    return json.loads(run(*arguments, "-o", "json"))


def local_status() -> Any:
    """Returns this server's own view of the cluster."""
    return query("status", "--local", "--server", "127.0.0.1:7300")
