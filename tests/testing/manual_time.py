"""`ManualTime`: the module `time` for code that polls."""


class ManualTime:
    """Replaces `time` in some modules during one test. Only `sleep` lets time pass."""

    def __init__(self, test, *modules):
        self.now = 1000.0
        for module in modules:
            test.patch(module, "time", self)

    def monotonic(self):
        return self.now

    time = monotonic

    def sleep(self, seconds):
        self.now += seconds
        assert self.now < 10_000, "the code waits without end"
