"""Reads and updates the release's Secret, which is the only Kubernetes object that a server pod can access.

The Secret has these keys:

    cluster-id     the ID of the llmos cluster, once the cluster exists
    keys-revision  the revision of the cluster's keys for which the tokens were created
    empty-POD      before the cluster exists, records that the server POD has an empty volume
    token-POD      the single-use token of the server POD, while that server is unreachable or not a member
    agent-token    the reusable token of all agents
"""

import base64
import json
import os
import ssl
import urllib.request
from collections.abc import Mapping
from pathlib import Path

NAME = os.environ["RELEASE_SECRET"]
SERVERS = os.environ["SERVER_PODS"].split(",")
ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")


def _request(method: str, body: bytes | None = None) -> dict[str, str]:
    host = os.environ["KUBERNETES_SERVICE_HOST"]
    address = (f"[{host}]" if ":" in host else host) + ":" + os.environ["KUBERNETES_SERVICE_PORT"]
    url = f"https://{address}/api/v1/namespaces/{(ACCOUNT / 'namespace').read_text()}/secrets/{NAME}"
    # The kubelet rotates the service account's token, so each request reads the file again.
    headers = {"Authorization": "Bearer " + (ACCOUNT / "token").read_text(), "Content-Type": "application/merge-patch+json"}
    tls = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
    tls.verify_flags &= ~ssl.VERIFY_X509_STRICT  # The CAs of many clusters lack extensions that the strict mode requires.
    with urllib.request.urlopen(urllib.request.Request(url, body, headers, method=method), timeout=10, context=tls) as response:
        return {key: base64.b64decode(value).decode() for key, value in json.load(response).get("data", {}).items()}


def read() -> dict[str, str]:
    return _request("GET")


def update(changes: Mapping[str, str | None]) -> None:
    """Sets the given keys in one request. The value None removes a key."""
    data = {key: None if value is None else base64.b64encode(value.encode()).decode() for key, value in changes.items()}
    _request("PATCH", json.dumps({"data": data}).encode())
