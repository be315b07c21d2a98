"""The setting `max_memory`, and its default in a container."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.process import memory
from nebula.broker.process.memory import MemoryLimits, cgroup_limits
from nebula.broker.settings import load_settings
from nebula.model import StartRefused

TIER = "quick"


def settings(**given):
    return load_settings({"node": "n1", **given}, {})


class MemoryLimitTests(SynchronousTestCase):
    def limits_in(self, own, files):
        root = Path(self.mktemp())
        for name, text in {"proc/self/cgroup": own, **{f"sys/fs/cgroup/{k}": v for k, v in files.items()}}.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(f"{text}\n")
        return list(cgroup_limits(root))

    def test_cgroups(self):
        """If this failed, a node would exceed the limit of its container, pod or systemd slice."""
        self.assertEqual(self.limits_in("0::/", {"memory.max": 7}), [7])
        self.assertEqual(self.limits_in("0::/a/b", {"a/b/memory.max": "max", "a/memory.max": 7}), [7])
        self.assertEqual(self.limits_in("3:cpu:/\n4:memory:/docker/1", {"memory/memory.limit_in_bytes": 7}), [7])
        self.assertEqual(self.limits_in("0::/a", {"a/memory.max": "max", "a/memory.high": 7}), [7])
        hidden = {"memory/memory.stat": "cache 1\nhierarchical_memory_limit 7\nhierarchical_memsw_limit 9"}
        self.assertEqual(self.limits_in("4:memory:/task/1", hidden), [7])
        self.assertEqual(list(cgroup_limits(Path(self.mktemp()))), [])

    def test_the_default(self):
        """If this failed, worker nodes would each take the container's memory, or a node its whole machine's."""
        self.patch(memory.os, "sysconf", {"SC_PHYS_PAGES": 16_384, "SC_PAGE_SIZE": 1 << 20}.get)
        for limits, given, mib in (
            ([], {}, 2048),
            ([1 << 62], {"workers": 16}, 1024),
            ([8 << 30, 4 << 30], {}, 4096),
            ([2 << 30], {"workers": 4}, 512),
            ([100 << 20], {}, 256),
            ([1 << 30], {"max_memory": 300}, 300),
        ):
            self.patch(memory, "cgroup_limits", limits.copy)
            self.assertEqual(MemoryLimits.of(settings(**given)).total >> 20, mib)

    def test_sizes_with_units(self):
        """If this failed, a size would be misread, or refused without a word about its unit."""
        for text, mib in ("2g", 2048), ("2Gi", 2048), ("512 MiB", 512), ("1T", 1 << 20), ("300", 300):
            self.assertEqual(settings(max_memory=text, tier_cache=text).max_memory, mib)
        for text in "2GB", "1.5g", "2147483648", "2t", "1m", "9" * 5000 + "g":
            self.assertIn("MiB", str(self.assertRaises(StartRefused, settings, max_memory=text)))

    def test_the_tier_cache(self):
        """If this failed, the cache would exceed a small node's memory, or an explicit size would be ignored."""
        for mib, given, cache_mib in (512, {}, 64), (8192, {}, 256), (512, {"tier_cache": 256}, 256):
            self.assertEqual(MemoryLimits(mib << 20).tier_cache(settings(**given)) >> 20, cache_mib)

    def test_too_little(self):
        """If this failed, an operator who means gigabytes would get a node that barely moves."""
        self.assertIn("at least 256 MiB", str(self.assertRaises(StartRefused, settings, max_memory=4)))
