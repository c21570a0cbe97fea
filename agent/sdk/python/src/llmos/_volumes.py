"""Creates, lists, saves, downloads and deletes volumes."""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any, List, Mapping, Optional, Tuple

from ._cli import cli_output, flags
from ._client import _PathLike
from ._data import pull


@dataclass(frozen=True)
class Volume:
    """A volume at the time at which `llmos.create_volume` or `llmos.volumes` returned it."""

    id: str
    """The ID of the volume. `llmos.pull_volume` and `llmos.delete_volume` accept the ID in place of the name."""
    name: str
    """The name of the volume."""
    queue: str
    """The volume's queue."""
    owner: str
    """The name of the user who created the volume."""
    personal: bool
    """`True` if only the owner's jobs can mount the volume."""
    status: str
    """`"idle"`, `"in_use"`, `"storing"`, `"unstored"`, `"unreachable"`, `"unconfirmed"` or `"full"`. Later releases can add values."""
    reason: str
    """A message that explains the status. The message is empty if the volume is idle."""
    used_bytes: int
    """The disk space of the files when they were last stored."""
    limit_bytes: int
    """The size limit."""
    version: int
    """The number of the current stored version, or 0 if no version is stored."""
    versions: Tuple[int, ...]
    """The numbers of all stored versions, highest first."""


def create_volume(name: str, *, size: Optional[str] = None, queue: Optional[str] = None, personal: bool = False) -> Volume:
    """Create an empty volume. To mount the volume, pass its name to `llmos.run` or `llmos.serve` as `volumes`.

    `size` is the size limit, such as `"20Gi"`, and defaults to 100 GiB. With `personal`, only your own jobs can mount the
    volume. If the volume already exists, the call raises `LlmosError`.
    """
    arguments = ["volume", "create", "-o", "json", *flags(size=size, queue=queue, personal=personal), "--", name]
    return _parse_volume(json.loads(cli_output(arguments)))


def volumes(*, queue: Optional[str] = None) -> List[Volume]:
    """Return the volumes that you can see, sorted by queue and name. `queue` selects a queue and its child queues."""
    response = json.loads(cli_output(["volume", "ls", "-o", "json", *flags(queue=queue)]))
    return [_parse_volume(view) for view in response["volumes"]]


def pull_volume(name: str, directory: Optional[_PathLike] = None, *, version: Optional[int] = None, queue: Optional[str] = None) -> Path:
    """Download a volume's files into a new directory, and return that directory. The default directory has the volume's name.

    If the volume's job is stopping or has just ended, the call waits until its changes are stored. While a running job uses
    the volume, the call raises `LlmosError` unless you select a stored `version`.
    """
    return pull(f"volume://{name}", directory, version=version, queue=queue)


def save_volume(name: str, *, every: Optional[str] = None, queue: Optional[str] = None) -> int:
    """Store the files that a volume has now, wait until they are on two nodes, and return the number of that version.

    A task can save its own volumes. `every`, such as `"1m"`, also sets how often llmos stores the volume while a task uses it.
    """
    response = json.loads(cli_output(["volume", "save", "-o", "json", *flags(every=every, queue=queue), "--", name]))
    return int(response["version"])


def delete_volume(name: str, *, queue: Optional[str] = None) -> None:
    """Delete a volume and all its files, without confirmation. The call raises `LlmosError` if an unfinished job refers to the volume."""
    cli_output(["volume", "rm", "--yes", *flags(queue=queue), "--", name])


def _parse_volume(view: Mapping[str, Any]) -> Volume:
    record = view["volume"]
    definition = record["definition"]
    return Volume(
        id=definition["id"],
        name=definition["name"],
        queue=definition["queue"],
        owner=view["owner_name"],
        personal=definition["personal"],
        status=str(view["status"]).removeprefix("VOLUME_STATUS_").lower(),
        reason=view["reason"],
        used_bytes=int(record["used_bytes"]),
        limit_bytes=int(definition["limit_bytes"]),
        version=int(record["version"]),
        versions=tuple(int(stored["version"]) for stored in view["versions"]),
    )
