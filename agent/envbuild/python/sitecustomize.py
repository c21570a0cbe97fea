"""Imports llmos_wheels, and then the module sitecustomize that this file hides."""

import os
import sys


def main() -> None:
    if sys.version_info >= (3, 7):
        __import__("llmos_wheels")
    this = sys.modules.pop(__name__)
    sys.path[:] = [entry for entry in sys.path if entry != os.path.dirname(__file__)]
    try:
        __import__(__name__)
    except ImportError:
        sys.modules[__name__] = this


main()
