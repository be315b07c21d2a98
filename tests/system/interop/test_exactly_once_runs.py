"""Two runs of `exactly_once_runs`: programs that read, transform and write with exactly-once are
killed, and nodes too."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import ProcessCluster
from tests.system.interop.exactly_once_runs import SETTINGS, Run, faults

TIER = "full"
NEEDS = ("java",)


class RunTests(SynchronousTestCase):
    """One run with each of two clients."""

    def test_two_runs(self) -> None:
        """If this failed, a program that asks for exactly-once would lose results, or have them twice,
        when it dies itself."""
        with ProcessCluster(3, settings=SETTINGS) as cluster:
            for seed, client in enumerate(("java", "nebula")):
                self.assertEqual(Run(cluster, client, seed).play(), [], f"{client}, seed {seed}")


class JudgeTests(SynchronousTestCase):
    """The checks of a run."""

    def test_faults(self) -> None:
        """If this failed, the runs would pass whatever the cluster did."""
        good = ["0 a t1 4", "0 b t1 4", "1 a t1 4", "1 b t1 4"]
        self.assertEqual(faults(good, 2), [])
        self.assertEqual(faults(good[:3], 2), ["1b is lost", "3 of 4 results of t1 are seen"])
        self.assertEqual(faults([*good, "1 a t2 1"], 2), ["1a is there 2 times"])
