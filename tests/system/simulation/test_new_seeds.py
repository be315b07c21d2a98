"""One new seed of each kind of simulated world. `soak.py` runs more."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.mutants.catchers import alarm
from tests.support.new_seeds import new_seed
from tests.support.simulator.kinds import WORLDS

TIER = "full"


class NewSeedTests(SynchronousTestCase):
    def test_each_kind_of_world_holds(self):
        """If this failed, an order of faults that no fixed seed produces would break an invariant."""
        seed = new_seed()
        print(f"seed {seed}")
        alarms = {f"python -m tests.support.simulator {seed} '{kind}'": alarm(kind, seed) for kind in WORLDS}
        failures = [f"{command}\n    {failure}" for command, failure in alarms.items() if failure]
        self.assertFalse(len(failures), "\n".join(failures))
