"""A training script whose warm spare runs listen.py: spare.py PREFIX."""

import os
import signal
import sys

import listen

import llmos

if "LLMOS_SPARE_OF" in os.environ:
    listen.listen(sys.argv[1])
llmos.restartable(signal.pause)()
