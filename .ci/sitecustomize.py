"""Notes how long each test of `trial -j3` takes. Python imports this by itself when its folder is on PYTHONPATH."""

import os
import sys
import time

if "TEST_TIMES" in os.environ and any(word.endswith("workertrial.py") for word in sys.orig_argv):
    from twisted.trial.unittest import SynchronousTestCase

    run = SynchronousTestCase.run

    def timed(self, result):
        began = time.monotonic()
        try:
            return run(self, result)
        finally:
            with open(os.environ["TEST_TIMES"], "a") as file:
                file.write(f"{time.monotonic() - began:.3f} {type(self).__module__}\n")

    SynchronousTestCase.run = timed
