"""Deploys and changes services."""

from __future__ import annotations

import json
import os
from dataclasses import dataclass, field
from typing import Mapping, Optional, Sequence, Tuple, Union

from ._cli import cli_output, flags
from ._client import Job, _PathLike


@dataclass(frozen=True)
class Service:
    """A handle to a service. `llmos.serve` returns this object.

    To get a handle to an existing service, pass its name or ID, as in `llmos.Service("chat")`. That handle has no URLs.
    """

    id: str
    """The ID or name of the service."""
    base_url: str = ""
    """The base URL for OpenAI clients."""
    url: str = ""
    """The URL for all other requests."""
    models: Tuple[str, ...] = ()
    """The model names with which OpenAI clients select the service."""
    ca_certificate: str = field(default="", repr=False)
    """The PEM certificate that verifies HTTPS URLs, for `ssl.create_default_context(cadata=...)`. Empty if not needed."""

    def scale(self, replicas: Union[int, str]) -> None:
        """Set the number of replicas, or an autoscaling range such as `"1..8"`. The call does not wait."""
        cli_output(["scale", "--", self.id, str(replicas)], print_warnings=True)

    def rollback(self, *, wait: bool = True, stop_first: bool = False, allow_fewer_replicas: bool = False) -> None:
        """Return to the revision before the last update. The arguments have the same meaning as in `llmos.serve`."""
        options = flags(no_wait=not wait, stop_first=stop_first, allow_fewer_replicas=allow_fewer_replicas)
        cli_output(["rollback", *options, "--", self.id], print_warnings=True)

    def why(self) -> str:
        """Return a message that explains the state of the service."""
        return Job(self.id).why()

    def stop(self) -> None:
        """Stop the service. The call does not wait for the replicas to exit."""
        Job(self.id).stop()


def serve(
    what: Union[Job, _PathLike, Sequence[str]],
    *,
    name: Optional[str] = None,
    replicas: Union[int, str, None] = None,
    gpus: Optional[int] = None,
    engine: Optional[str] = None,
    queue: Optional[str] = None,
    env: Optional[Mapping[str, str]] = None,
    volumes: Union[str, Sequence[str]] = (),
    engine_args: Sequence[str] = (),
    options: Sequence[str] = (),
    wait: bool = True,
    stop_first: bool = False,
    allow_fewer_replicas: bool = False,
) -> Service:
    """Deploy a service, or update the service that has the same name.

    `what` is a job whose output is a model, a model such as `"hf://ORG/NAME"` or `"artifact://NAME:TAG"`, the path of a
    service file, or a command as a list of arguments::

        sweep = llmos.run(["python", "train.py"], params={"lr": [1e-4, 1e-5]}, save="model", options=["--code=upload"])
        sweep.wait()
        chat = llmos.serve(sweep, name="chat")  # the best run

    Each keyword argument sets the `llmos serve` flag of the same name. These arguments need more explanation:

    - `volumes`: One or more volumes to mount, as in `llmos.run`. The service must have one replica.
    - `engine_args`: Additional arguments for the engine that serves a model.
    - `options`: Additional command-line arguments for `llmos serve`.
    - `wait`: Block until the replicas are ready, and raise `LlmosError` if the rollout fails.
    - `stop_first`: On a full cluster, stop the current replicas first, which causes downtime.
    - `allow_fewer_replicas`: Proceed even if the service ends with fewer ready replicas.
    """
    arguments = ["serve", "-o", "json", *options]
    arguments += flags(name=name, replicas=replicas, gpus=gpus, engine=engine, queue=queue, env=env, volume=volumes)
    arguments += flags(no_wait=not wait, stop_first=stop_first, allow_fewer_replicas=allow_fewer_replicas)
    command = list(engine_args)
    if isinstance(what, Job):
        arguments.append(f"job://{what.id}")
    elif isinstance(what, (str, os.PathLike)):
        arguments.append(os.fspath(what))
    else:
        command = [*what, *command]
    if command:
        arguments += ["--", *command]
    response = json.loads(cli_output(arguments, print_warnings=True))
    models = tuple(response.get("models") or ())
    return Service(response["job_id"], response.get("base_url", ""), response.get("url", ""), models, response.get("ca_certificate", ""))
