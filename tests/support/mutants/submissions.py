"""Mutants of the batches that Python submits to the fast path (invariant 8 of `native/src/fast_path.h`)."""

from nebula.broker.replicas.attached_replicas import AttachedReplicas
from nebula.broker.replicas.drain import Drain
from tests.support.mutants.catchers import Test
from tests.support.mutants.mutation import Mutant


def _by(name: str) -> tuple[Test]:
    return (Test(f"broker.replicas.test_fast_path.FastPathTests.{name}"),)


# fmt: off
SUBMISSIONS = (
    Mutant("every batch that Python accepts detaches its replica",
           Drain.accepted, "self.fast_path is None or", "True or",
           _by("test_submitted_batches_share_one_sync_and_detach_nothing")),
    Mutant("a detached replica forgets its submitted batches",
           AttachedReplicas.detach, "self._drain.check_later(replica)", "pass",
           _by("test_a_submitted_batch_survives_a_detach_and_a_full_disk")),
)
