"""Loads the credentials with which the SDK authenticates to a cluster, and verifies the servers.

The credentials come from the CLI's client directory or from the token in LLMOS_TOKEN. A task needs
no credentials, because the agent identifies the task by the socket on which it connects.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import socket
import ssl
import sys
from pathlib import Path
from typing import Any, Dict, List, NamedTuple, Optional, Tuple

from ._error import LlmosError

_CONNECT_TIMEOUT_S = 5.0


class Credentials(NamedTuple):
    """The addresses and credentials for TLS connections to the servers of one cluster."""

    addresses: List[str]  # server addresses, as HOST:PORT
    cluster: str  # cluster ID
    # The TLS server name selects the certificate authority (CA) whose certificate the server
    # presents. A cluster has several CAs during a CA rotation.
    server_name: str
    tls_context: ssl.SSLContext
    headers: Dict[str, str]

    def connect(self, address: str) -> socket.socket:
        """Open a TLS connection, and verify that the peer is a server of this cluster.

        The cluster's certificates identify members instead of hostnames, so this method checks the
        peer's SPIFFE ID. A certificate of an agent or a user is rejected.
        """
        connection = _dial_tls(address, self.tls_context, self.server_name)
        certificate: Any = connection.getpeercert() or {}
        names = [str(name) for kind, name in certificate.get("subjectAltName", ()) if kind == "URI"]
        if any(name.startswith(f"spiffe://{self.cluster}/server/") for name in names):
            return connection
        connection.close()
        raise ssl.SSLError(f"the peer is not a server of cluster {self.cluster}; its certificate identifies {', '.join(names) or 'no cluster member'}")


class AgentSocket:
    """Connects a task to the cluster through the local agent, which forwards the task's requests."""

    def __init__(self, path: str) -> None:
        self.addresses, self.headers = ["llmos"], {}  # type: List[str], Dict[str, str]
        self._path = path

    def connect(self, address: str) -> socket.socket:
        """Connect to the agent's Unix socket. `address` is ignored, because the agent selects a
        server.
        """
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            connection.settimeout(_CONNECT_TIMEOUT_S)
            connection.connect(self._path)
        except BaseException:
            connection.close()
            raise
        return connection


def _client_dir() -> Optional[Path]:
    """Return the client directory, as cmd/llmos/credentials/paths.go does."""
    defaults = {"win32": ("APPDATA", "llmos"), "darwin": ("HOME", "Library/Application Support/llmos")}
    for variable, subdirectory in (("LLMOS_CLIENT_DIR", ""), ("XDG_CONFIG_HOME", "llmos"), defaults.get(sys.platform, ("HOME", ".config/llmos"))):
        if os.environ.get(variable):
            return Path(os.environ[variable]) / subdirectory
    return None


def context_dir() -> Optional[Path]:
    """Return the directory of the selected context. cmd/llmos/credentials/contexts.go describes the layout."""
    root, wanted = _client_dir(), os.environ.get("LLMOS_CONTEXT", "")
    if root is None:
        return None
    try:
        current = root / "contexts" / (root / "current-context").read_text().strip()
    except FileNotFoundError:
        current = root
    if not wanted:
        return current
    cluster_matches = []
    for directory in (root, *sorted(root.glob("contexts/*"))):
        cluster, saved = _read_object(directory / "client.json").get("cluster_id"), _read_object(directory / "context.json")
        name = saved.get("name") if saved.get("cluster_id") == cluster else None
        if cluster is not None and wanted == (name or ("default" if directory == root else directory.name)):
            return directory
        if cluster == wanted:
            cluster_matches.append(directory)
    if not cluster_matches:
        raise LlmosError(f'there is no context "{wanted}" in {root}\nhint: to list the contexts, run: llmos context ls', 3)
    return current if current in cluster_matches else cluster_matches[0]


def _read_object(path: Path) -> Dict[str, object]:
    """Return the JSON object in a file, or an empty object if the file is missing or damaged."""
    try:
        return dict(json.loads(path.read_text()))
    except (OSError, ValueError, TypeError):
        return {}


def load_from_directory(directory: Path) -> Credentials:
    """Load the credentials that `llmos login` saved in a context directory."""
    config = json.loads((directory / "client.json").read_text())
    ca_certificate = ssl.PEM_cert_to_DER_cert((directory / "tls/ca.crt").read_text())
    tls_context = _create_tls_context(ca_certificate)
    tls_context.load_cert_chain(directory / "tls/node.crt", directory / "tls/node.key")
    server_name = _ca_server_name(_public_key_hash(ca_certificate))
    return Credentials(_addresses_from_env() or list(config["servers"]), str(config["cluster_id"]), server_name, tls_context, {})


def load_from_token(token: str) -> Credentials:
    """Build credentials from an API token.

    The token contains the fingerprint of the cluster's CA. The function downloads the CA
    certificate from a server, and accepts the certificate only if the fingerprint matches.
    """
    _, cluster, text, _, _ = token.strip().split(".")
    fingerprint = base64.b32decode(text.upper() + "=" * (-len(text) % 8))
    unverified_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # Skipping verification is safe here, because the SDK sends no data on this connection.
    unverified_context.check_hostname, unverified_context.verify_mode = False, ssl.CERT_NONE
    error: Exception = ValueError("LLMOS_TOKEN is set, but LLMOS_SERVER contains no server address")
    for address in _addresses_from_env():
        try:
            with _dial_tls(address, unverified_context, _ca_server_name(fingerprint)) as connection:
                matching = [der for der in _peer_certificates(connection) if _public_key_hash(der) == fingerprint]
        except OSError as e:
            error = e
            continue
        if matching:
            headers = {"Authorization": f"Bearer {token.strip()}"}
            return Credentials(_addresses_from_env(), cluster, _ca_server_name(fingerprint), _create_tls_context(matching[0]), headers)
        error = ssl.SSLError(f"{address} belongs to a different cluster than the token in LLMOS_TOKEN")
    raise error


def _addresses_from_env() -> List[str]:
    return [a.strip() for a in os.environ.get("LLMOS_SERVER", "").split(",") if a.strip()]


def _dial_tls(address: str, tls_context: ssl.SSLContext, name: str) -> ssl.SSLSocket:
    host, _, port = address.rpartition(":")
    tcp_socket = socket.create_connection((host.strip("[]"), int(port)), _CONNECT_TIMEOUT_S)
    try:
        tcp_socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return tls_context.wrap_socket(tcp_socket, server_hostname=name)
    except BaseException:
        tcp_socket.close()
        raise


def _peer_certificates(connection: Any) -> Tuple[bytes, ...]:
    """Return the certificate chain that the server presented, in DER format.

    Python versions before 3.13 provide the chain only through a private API.
    """
    if hasattr(connection, "get_unverified_chain"):
        return tuple(connection.get_unverified_chain())
    return tuple(ssl.PEM_cert_to_DER_cert(certificate.public_bytes()) for certificate in connection._sslobj.get_unverified_chain())


def _create_tls_context(ca_certificate: bytes) -> ssl.SSLContext:
    tls_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls_context.check_hostname = False  # Credentials.connect verifies the peer's SPIFFE ID instead
    tls_context.load_verify_locations(cadata=ca_certificate)
    return tls_context


def _ca_server_name(fingerprint: bytes) -> str:
    return f"ca-{fingerprint[:16].hex()}"


def _public_key_hash(certificate: bytes) -> bytes:
    """Return the SHA-256 hash of the public key in a DER-encoded X.509 certificate.

    The public key is the seventh field of the signed part (TBSCertificate), or the sixth field if
    the certificate omits the version.
    """

    def content_range(offset: int) -> Tuple[int, int]:
        length, start = certificate[offset + 1], offset + 2
        if length & 0x80:
            start += length & 0x7F
            length = int.from_bytes(certificate[offset + 2 : start], "big")
        return start, start + length

    offset = content_range(content_range(0)[0])[0]
    for _ in range(6 if certificate[offset] == 0xA0 else 5):
        offset = content_range(offset)[1]
    return hashlib.sha256(certificate[offset : content_range(offset)[1]]).digest()
