"""Starts llmos server with this script's arguments, and decides whether an empty volume bootstraps or joins.

The first server bootstraps only if the Secret records no cluster and every other server has reported an empty volume.
A server that lost its volume therefore cannot create a second cluster, even if the Secret was lost too.
"""

import os
import sys
import time
from pathlib import Path
from typing import NoReturn

import release_secret

POD = os.environ["LLMOS_NAME"]
WAIT_SECONDS = 300


def start(*flags: str) -> NoReturn:
    os.execvp("llmos", ["llmos", "server", *sys.argv[1:], *flags])


def start_if_possible() -> str:
    """Replaces this process with a new server, or returns the reason to wait."""
    secret = release_secret.read()
    if token := secret.get(f"token-{POD}"):
        os.environ["LLMOS_TOKEN"] = token
        start()
    if cluster := secret.get("cluster-id"):
        return (
            f"this server's volume is empty, and cluster {cluster} has not issued a join token; a majority of the servers must be running. "
            f"If all volumes were deleted and you want a new cluster, uninstall the release, delete the Secret {release_secret.NAME} and install again"
        )
    first, *others = release_secret.SERVERS
    if first != POD:
        if f"empty-{POD}" not in secret:
            release_secret.update({f"empty-{POD}": "true"})
        return f"waiting for {first} to create the cluster"
    if missing := [pod for pod in others if f"empty-{pod}" not in secret]:
        return f"waiting for {', '.join(missing)} to report an empty volume or to issue a join token; check that all server pods are running"
    start("--bootstrap", "--client-dir", "/tmp/bootstrap-client")


def main() -> None:
    if Path(os.environ["LLMOS_DATA_DIR"], "identity.json").exists():
        start()
    deadline, reported = time.monotonic() + WAIT_SECONDS, ""
    while time.monotonic() < deadline:
        try:
            reason = start_if_possible()
        except OSError as error:
            reason = f"cannot access the Secret {release_secret.NAME}: {error}; check that the Secret exists and that this pod can reach the Kubernetes API"
        if reason != reported:
            print(reason, file=sys.stderr, flush=True)
            reported = reason
        time.sleep(2)
    sys.exit(f"cannot start the server after {WAIT_SECONDS} seconds: {reported}")


if __name__ == "__main__":
    main()
