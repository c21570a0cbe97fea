"""Who asks the servers of a cluster, and how the two know each other: what the llmos program keeps in its client folder, the
token in LLMOS_TOKEN, or in a task its agent, which knows it by its socket."""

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

_CONNECT_S = 5.0


class Identity(NamedTuple):
    """What a connection to a server needs."""

    addresses: List[str]  # of the servers, HOST:PORT
    cluster: str  # its ID
    authority: str  # by which a server is asked for its certificate, while the cluster has more than one
    trust: ssl.SSLContext
    headers: Dict[str, str]

    def connect(self, address: str) -> socket.socket:
        """A connection to a server. Certificates of a cluster name members and not hosts: nobody but a server may answer."""
        wire = _dial(address, self.trust, self.authority)
        shown: Any = wire.getpeercert() or {}
        names = [str(name) for kind, name in shown.get("subjectAltName", ()) if kind == "URI"]
        if any(name.startswith(f"spiffe://{self.cluster}/server/") for name in names):
            return wire
        wire.close()
        raise ssl.SSLError(f"the peer is not a server of cluster {self.cluster}; its certificate identifies {', '.join(names) or 'no cluster member'}")


class ByAgent:
    """A task, whose agent passes on what it asks."""

    def __init__(self, path: str) -> None:
        self.addresses, self.headers = ["llmos"], {}  # type: List[str], Dict[str, str]
        self._path = path

    def connect(self, address: str) -> socket.socket:
        """A connection to the agent, which speaks for every server."""
        wire = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            wire.settimeout(_CONNECT_S)
            wire.connect(self._path)
        except BaseException:
            wire.close()
            raise
        return wire


def _client_dir() -> Optional[Path]:
    """Return the client directory, as cmd/llmos/credentials/paths.go does."""
    defaults = {"win32": ("APPDATA", "llmos"), "darwin": ("HOME", "Library/Application Support/llmos")}
    for variable, below in (("LLMOS_CLIENT_DIR", ""), ("XDG_CONFIG_HOME", "llmos"), defaults.get(sys.platform, ("HOME", ".config/llmos"))):
        if os.environ.get(variable):
            return Path(os.environ[variable]) / below
    return None


def folder() -> Optional[Path]:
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
    of_cluster = []
    for at in (root, *sorted(root.glob("contexts/*"))):
        cluster, saved = _read_object(at / "client.json").get("cluster_id"), _read_object(at / "context.json")
        name = saved.get("name") if saved.get("cluster_id") == cluster else None
        if cluster is not None and wanted == (name or ("default" if at == root else at.name)):
            return at
        if cluster == wanted:
            of_cluster.append(at)
    if not of_cluster:
        raise LlmosError(f'there is no context "{wanted}" in {root}\nhint: to list the contexts, run: llmos context ls', 3)
    return current if current in of_cluster else of_cluster[0]


def _read_object(path: Path) -> Dict[str, object]:
    """Return the JSON object in a file, or an empty object if the file is missing or damaged."""
    try:
        return dict(json.loads(path.read_text()))
    except (OSError, ValueError, TypeError):
        return {}


def of_folder(at: Path) -> Identity:
    """That of a person who has logged in."""
    said = json.loads((at / "client.json").read_text())
    authority = ssl.PEM_cert_to_DER_cert((at / "tls/ca.crt").read_text())
    trust = _trusting(authority)
    trust.load_cert_chain(at / "tls/node.crt", at / "tls/node.key")
    return Identity(_asked() or list(said["servers"]), str(said["cluster_id"]), _name(_pin(authority)), trust, {})


def of_token(token: str) -> Identity:
    """That of a program. A token has the fingerprint of the cluster's authority, whose certificate the servers show."""
    _, cluster, text, _, _ = token.strip().split(".")
    pin = base64.b32decode(text.upper() + "=" * (-len(text) % 8))
    anybody = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    anybody.check_hostname, anybody.verify_mode = False, ssl.CERT_NONE  # nothing is said on this connection
    why: Exception = ValueError("LLMOS_TOKEN is set, but LLMOS_SERVER contains no server address")
    for address in _asked():
        try:
            with _dial(address, anybody, _name(pin)) as wire:
                shown = [der for der in _chain(wire) if _pin(der) == pin]
        except OSError as e:
            why = e
            continue
        if shown:
            return Identity(_asked(), cluster, _name(pin), _trusting(shown[0]), {"Authorization": f"Bearer {token.strip()}"})
        why = ssl.SSLError(f"{address} belongs to a different cluster than the token in LLMOS_TOKEN")
    raise why


def _asked() -> List[str]:
    return [a.strip() for a in os.environ.get("LLMOS_SERVER", "").split(",") if a.strip()]


def _dial(address: str, trust: ssl.SSLContext, name: str) -> ssl.SSLSocket:
    host, _, port = address.rpartition(":")
    plain = socket.create_connection((host.strip("[]"), int(port)), _CONNECT_S)
    try:
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return trust.wrap_socket(plain, server_hostname=name)
    except BaseException:
        plain.close()
        raise


def _chain(wire: Any) -> Tuple[bytes, ...]:
    """The certificates that a server shows; Python has a public word for it since 3.13."""
    if hasattr(wire, "get_unverified_chain"):
        return tuple(wire.get_unverified_chain())
    return tuple(ssl.PEM_cert_to_DER_cert(one.public_bytes()) for one in wire._sslobj.get_unverified_chain())


def _trusting(authority: bytes) -> ssl.SSLContext:
    trust = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    trust.check_hostname = False  # see Identity.connect
    trust.load_verify_locations(cadata=authority)
    return trust


def _name(pin: bytes) -> str:
    return f"ca-{pin[:16].hex()}"


def _pin(certificate: bytes) -> bytes:
    """The SHA-256 of a certificate's public key, which is the seventh part of what is signed, or the sixth without a version."""

    def inside(at: int) -> Tuple[int, int]:
        length, start = certificate[at + 1], at + 2
        if length & 0x80:
            start += length & 0x7F
            length = int.from_bytes(certificate[at + 2 : start], "big")
        return start, start + length

    at = inside(inside(0)[0])[0]
    for _ in range(6 if certificate[at] == 0xA0 else 5):
        at = inside(at)[1]
    return hashlib.sha256(certificate[at : inside(at)[1]]).digest()
