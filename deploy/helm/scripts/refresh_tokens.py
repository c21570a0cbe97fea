"""Keeps valid join tokens in the release's Secret. The script runs next to every server, and acts only next to the leader."""

import os
import signal
import sys
import time

import local_server
import release_secret

INTERVAL_SECONDS = 5


def current_tokens() -> set[str]:
    """Returns the IDs of the tokens that are unused, not revoked, and in the first half of their lifetime."""
    tokens = local_server.query("token", "ls")["credentials"]
    return {token["id"] for token in tokens if time.time() * 1000 < (int(token["issued_ms"]) + int(token["expires_ms"])) / 2}


def token_id(token: str) -> str:
    """Returns the ID in llmos1.CLUSTER.PIN.ID.SECRET, or "" if the text is not a token."""
    parts = token.split(".")
    return parts[3] if len(parts) == 5 else ""


def refresh(cluster: str, keys_revision: str) -> None:
    secret = release_secret.read()
    if secret.get("cluster-id", cluster) != cluster:
        raise local_server.CommandError(
            f"the Secret {release_secret.NAME} belongs to cluster {secret['cluster-id']}, but this server belongs to cluster {cluster}; "
            "restore the correct volumes, or remove the key cluster-id from the Secret"
        )
    # A running agent keeps the token with which it started, and needs the token again if its node is removed.
    flags = {"agent-token": ["--role", "agent", "--reusable", "--ephemeral", "--ttl", "366d"]}
    # A server token grants access to the cluster's keys, so the Secret has one only while a server is missing.
    reachable = {server["name"] for server in local_server.query("status")["servers"] if server["reachable"]}
    flags |= {f"token-{pod}": ["--role", "server", "--ttl", "1h"] for pod in release_secret.SERVERS if pod not in reachable}

    current = current_tokens()
    unneeded = [key for key in secret if key.startswith(("empty-", "token-")) and key not in flags]
    for key in unneeded:
        if token_id(secret[key]) in current:
            local_server.run("token", "revoke", token_id(secret[key]))
    changes: dict[str, str | None] = dict.fromkeys(unneeded)
    record = {"cluster-id": cluster, "keys-revision": keys_revision}
    changes |= {key: value for key, value in record.items() if secret.get(key) != value}
    # A token contains the fingerprint of a CA, so a key rotation can make the token useless.
    stale = [key for key in flags if "keys-revision" in changes or token_id(secret.get(key, "")) not in current]
    if stale:
        release_secret.update({})  # Create no tokens if the Secret cannot be written.
    for key in stale:
        changes[key] = local_server.run("token", "create", "--quiet", *flags[key])
    if changes:
        release_secret.update(changes)
        print(f"updated the Secret {release_secret.NAME}: {', '.join(sorted(changes))}", flush=True)


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    retention, reported = os.environ["NODE_RETENTION"], ""
    while True:
        try:
            status = local_server.local_status()
            if status["leader_id"] == status["server_id"]:
                refresh(status["cluster_id"], status["keys_revision"])
                if retention:
                    print(local_server.run("config", "set", f"ephemeral_retention={retention}"), flush=True)
                    retention = ""
            reported = ""
        except (local_server.CommandError, OSError) as error:
            if str(error) != reported:
                reported = str(error)
                print(f"cannot refresh the join tokens; retrying every {INTERVAL_SECONDS} seconds: {error}", file=sys.stderr, flush=True)
        time.sleep(INTERVAL_SECONDS)


if __name__ == "__main__":
    main()
