"""Runs checks, and prints their results in the form that check.sh reads."""

from typing import Callable


class Skip(Exception):
    """The check cannot run on this host."""


def require(condition: object, problem: str) -> None:
    if not condition:
        raise RuntimeError(problem)


def check(claim: str, test: Callable[[], object]) -> None:
    """Prints pass if test returns, skip if test raises Skip, and FAIL for any other exception."""
    try:
        test()
        line = f"pass {claim}"
    except Skip as reason:
        line = f"skip {claim}: {reason}"
    except Exception as problem:
        line = f"FAIL {claim}: {str(problem) or type(problem).__name__}"
    print("result:", " ".join(line.split()), flush=True)


def end() -> None:
    print("result: end", flush=True)
