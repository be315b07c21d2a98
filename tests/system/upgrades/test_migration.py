"""Clusters from before the oldest release that runs beside this one: all nodes stop, and the checkout migrates them."""

import json
from pathlib import Path
from urllib.request import Request, urlopen

from nebula.levels import OLDEST, OLDEST_VERSION
from tests.support.tiers import in_tier
from tests.system.upgrades.programs import READ, WRITE, as_described_today
from tests.system.upgrades.releases import RELEASES, MixedCluster, Release, of_level, run
from tests.system.upgrades.upgrade_case import LONG_S, UpgradeCase

TIER = "full"


class MigrationTests(UpgradeCase):
    def start(self, release: Release, secured: bool = False) -> None:
        self.cluster = self.enterContext(MixedCluster(release, secured=secured))

    def files(self, name: str) -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in Path(self.cluster.data_dir(name)).rglob("*") if path.is_file()}

    def assert_ends(self, name: str, release: Release | None, message: str) -> None:
        """Start a stopped node with a release, and check that it exits with this message."""
        self.cluster.releases[name], logged = release, len(self.cluster.log(name))
        self.cluster.spawn(name)
        self.assertEqual(self.cluster.processes[name].wait(LONG_S), 1)
        self.assertRegex(self.cluster.log(name)[logged:], message)

    def assert_refused(self, name: str) -> None:
        """Check that the checkout refuses to start beside the running nodes, and that the node can go back."""
        release = self.cluster.releases[name]
        self.cluster.stop(name)
        before = self.files(name)
        advice = f"stop all nodes.*one node at a time to {OLDEST_VERSION}"
        self.assert_ends(name, None, f"(?s)NEB-1212 n. and n. still run .*{advice}")
        self.assertTrue(self.files(name) == before, "the refused start has changed a file")
        self.cluster.releases[name] = release
        self.cluster.restart(name)

    def migrate(self) -> None:
        for name in self.cluster.names:
            self.cluster.stop(name)
            self.cluster.releases[name] = None
        self.cluster.start()

    def level(self) -> int:
        with self.client() as client:
            return client.report("levels")["finalized"]

    def check(self, release: Release) -> None:
        self.start(release)
        cluster = self.cluster
        run(release, WRITE, cluster.bootstrap)
        before = as_described_today(run(release, READ, cluster.bootstrap))
        self.assert_refused("n1")
        self.migrate()
        self.assertEqual([run(each, READ, cluster.bootstrap) for each in (release, None)], [before] * 2)
        cluster.stop("n3")
        self.assert_ends("n3", release, "used by a newer release of Nebula")
        self.change("n3", None)
        self.finish()
        self.assertEqual(cluster.surprises(), [])

    @in_tier("gate")
    def test_the_latest_release_that_needs_it(self) -> None:
        """If this failed, a rolling upgrade from 0.7.0 would ruin a node, or the documented one would lose data."""
        self.check(of_level(OLDEST - 1))

    def test_earlier_releases(self) -> None:
        """If this failed, a cluster that skips releases would lose data, or be damaged by a rolling upgrade."""
        for release in RELEASES[: OLDEST - 2]:
            self.check(release)
            self.cluster.close()

    def test_an_upgrade_that_was_never_finalized(self) -> None:
        """If this failed, one new node would finalize a cluster whose other nodes may still be rolled back,
        or the stopped cluster would not be migrated with its data."""
        self.start(of_level(OLDEST - 1))
        cluster, unfinalized = self.cluster, of_level(OLDEST)
        for name in cluster.names:
            self.change(name, unfinalized)
        run(unfinalized, WRITE, cluster.bootstrap)
        before = as_described_today(run(unfinalized, READ, cluster.bootstrap))
        self.assertEqual(self.level(), OLDEST - 1)
        self.assert_refused("n1")
        self.migrate()
        self.assertEqual(self.level(), OLDEST)
        self.assertEqual(run(None, READ, cluster.bootstrap), before)
        self.finish()
        self.assertEqual(cluster.surprises(), [])

    def test_a_secured_cluster_and_a_node_without_peers(self) -> None:
        """If this failed, the first node of a grown cluster would not find the others, or could not ask with TLS."""
        self.start(of_level(2), secured=True)
        arguments = self.cluster.arguments
        self.cluster.arguments = lambda name: arguments(name)[: -2 if name == "n1" else None]
        self.assertNotIn("--peers", self.cluster.arguments("n1"))
        self.assert_refused("n1")
        self.migrate()

    def test_an_empty_node(self) -> None:
        """If this failed, a replacement with the new release would join an old cluster, which cannot work with it."""
        self.start(of_level(OLDEST - 1))
        self.cluster.stop("n3")
        self.cluster.wipe("n3")
        self.assert_ends("n3", None, "(?s)NEB-1212 .*stop all nodes")
        self.cluster.releases["n3"] = of_level(OLDEST - 1)
        self.cluster.restart("n3")

    def test_the_settings_of_a_registry_keep_their_reach(self) -> None:
        """If this failed, subjects in other contexts would lose their compatibility level or their read-only mode."""

        def ask(path: str, change: dict[str, str] | None = None) -> dict[str, str]:
            data, headers = change and json.dumps(change).encode(), {"content-type": "application/json"}
            request = Request(self.cluster.registry_url + path, data, headers, method="PUT" if change else "GET")
            with urlopen(request, timeout=LONG_S) as response:
                return json.load(response)

        self.start(of_level(4))
        ask("/config", {"compatibility": "FULL"})
        ask("/mode", {"mode": "READONLY"})
        self.migrate()
        ask("/mode", {"mode": "READWRITE"})  # this applies only to the default context now
        config, mode = (ask(f"/{kind}/:.dc1:a-value?defaultToGlobal=true") for kind in ("config", "mode"))
        self.assertEqual((config["compatibilityLevel"], mode["mode"]), ("FULL", "READONLY"))
