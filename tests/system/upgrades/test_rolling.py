"""A cluster of the latest release is upgraded one node at a time,
while a program of that release publishes and reads."""

import json

from nebula.cluster.needed_levels import level_of_configs
from nebula.levels import OLDEST
from tests.system.upgrades.programs import CONFIGS, READ, WRITE, as_described_today
from tests.system.upgrades.releases import RELEASES, MixedCluster, Release, run
from tests.system.upgrades.upgrade_case import LONG_S, Load, UpgradeCase

TIER = "gate"


class RollingTests(UpgradeCase):
    """One node after the other."""

    def upgrade(self, release: Release) -> None:
        """The whole way there, with one step back."""
        self.cluster = cluster = MixedCluster(release)
        self.addCleanup(cluster.close)
        cluster.start()
        run(release, WRITE, cluster.bootstrap)
        before = as_described_today(run(release, READ, cluster.bootstrap))
        load = Load(release, cluster.bootstrap)
        self.addCleanup(load.kill)
        for name in cluster.names:
            self.change(name, None)
            if name == "n1":
                self.until("An upgrade is in progress: n2 and n3 still run an older release", "doctor")
        self.change("n1", release)  # the way back, with what the new release has written meanwhile
        self.change("n1", None)
        self.assertEqual(run(None, READ, cluster.bootstrap), before, "as today's client reads it")
        self.finish()  # the features of the new levels begin under load
        self.change("n2", None)
        self.judge(load.stop())
        self.too_late(release)

    def too_late(self, release: Release) -> None:
        """Broken: an older node misreads what the others have written since,
        or harms its own data before it gives up."""
        self.cluster.change("n3", release)
        self.assertEqual(self.cluster.processes["n3"].wait(LONG_S), 1)
        self.assertIn("used by a newer release of Nebula", self.cluster.log("n3"))
        self.change("n3", None)

    def test_what_each_release_knows(self) -> None:
        """Broken: a new config is taken while an older node refuses it.
        The topic is then there for some nodes only, for good."""
        today = json.loads(run(None, CONFIGS))
        for release in RELEASES[OLDEST - 1 :]:
            then = json.loads(run(release, CONFIGS))
            for scope, names in today.items():
                new = set(names) - set(then[scope])
                early = [name for name in new if level_of_configs(scope, {name: None}) <= release.level]
                self.assertEqual(
                    early, [], f"{scope} configs of {release.commit}: correct `since` in their definitions"
                )

    def test_from_the_latest_release(self) -> None:
        """If this failed, a cluster of the latest release could not be upgraded one node at a time."""
        self.upgrade(RELEASES[-1])
