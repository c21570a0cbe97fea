"""Samples completions from the job's rollout service, through the OpenAI completions API."""

import http.client
import json
import os
import time
import urllib.error
import urllib.request
from dataclasses import dataclass

MAX_ATTEMPTS = 6
REQUEST_TIMEOUT_SECONDS = 300


@dataclass
class Sample:
    text: str
    token_ids: list[int]
    version: int  # the version of the weights that generated the sample


def sample_group(prompt_ids: list[int], size: int, max_tokens: int, version: int) -> list[Sample]:
    """Returns size completions of a prompt. The gateway holds the request until a replica has the version."""
    body = {
        "model": "rollout",
        "prompt": prompt_ids,
        "n": size,
        "max_tokens": max_tokens,
        "temperature": 1.0,  # the trainer's gradient is correct only for the model's own distribution
        "return_token_ids": True,  # vLLM's extension; encoding the text again could produce other tokens
    }
    headers = {
        "Authorization": "Bearer " + os.environ["LLMOS_SERVICE_KEY"],
        "Content-Type": "application/json",
        "X-Llmos-Min-Weights-Version": str(version),
    }
    url = os.environ["LLMOS_SERVICE_URL_ROLLOUT"] + "/v1/completions"
    answer, served_version = send(urllib.request.Request(url, json.dumps(body).encode(), headers))
    return [Sample(choice["text"], choice["token_ids"], served_version) for choice in json.loads(answer)["choices"]]


def send(request: urllib.request.Request) -> tuple[bytes, int]:
    """Returns the response's body and weights version.

    The gateway retries a request whose replica fails. This function retries if the gateway itself
    fails, or if no replica becomes available in time.
    """
    for attempt in range(MAX_ATTEMPTS):
        if attempt > 0:
            time.sleep(2 ** (attempt - 1))
        try:
            with urllib.request.urlopen(request, timeout=REQUEST_TIMEOUT_SECONDS) as response:
                return response.read(), int(response.headers["X-Llmos-Weights-Version"])
        except urllib.error.HTTPError as error:
            problem = f"status {error.code}: {error.read().decode().strip()}"
            if error.code < 500 and error.code != 429:
                raise RuntimeError(f"the rollout service rejected a request with {problem}") from None
        except (OSError, http.client.HTTPException) as error:
            problem = str(error)
        print(f"A rollout request failed: {problem}", flush=True)
    raise RuntimeError(f"a rollout request failed {MAX_ATTEMPTS} times")
