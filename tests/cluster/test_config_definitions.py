"""The behavior that is derived from the definition of a topic config."""

from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster import configs
from nebula.cluster.admission import Admission, TopicNotWritable
from nebula.cluster.config_deletions import deletion_warning
from nebula.cluster.configs import DEFINITIONS, allows_fast_path
from nebula.records.record import build_batch

TIER = "quick"


class DefinitionTests(SynchronousTestCase):
    def define(self, head):
        definition = configs._defined(f"{head}\n  A new config.")
        self.enterContext(mock.patch.dict(DEFINITIONS, {definition.name: definition}))

    def test_a_new_config_keeps_a_topic_off_the_fast_path(self):
        """If this fails, a new config has no effect on most produce requests,
        because they never reach the code that implements it."""
        self.define("nebula.frozen boolean default=false since=10")
        for value, allowed in (("true", False), ("false", True)):
            configs = {"nebula.frozen": value}
            self.assertEqual(allows_fast_path(configs), allowed)

    def test_a_definition_can_allow_the_fast_path(self):
        """If this fails, a topic loses the fast path for a config that does not affect writes,
        or keeps it although it ignores one."""
        for name, value, allowed in (
            ("retention.ms", "5", True),
            ("cleanup.policy", "compact", True),
            ("min.insync.replicas", "3", True),
            ("compression.type", "lz4", False),
            ("nebula.mirror", "old", False),
        ):
            self.assertEqual(allows_fast_path({name: value}), allowed, name)

    def test_an_unknown_field(self):
        """If this fails, a misspelled field is ignored."""
        self.assertRaises(KeyError, self.define, "nebula.frozen boolean default=false fastpath=true")

    def test_every_writer_gets_the_refusal(self):
        """If this fails, a writer other than the Produce API takes offsets of a mirrored or restoring topic."""
        batch = memoryview(build_batch([(b"k", b"v", (), 0)]))
        for overrides in ({"nebula.mirror": "old"}, {"nebula.restoring": "true"}):
            self.assertRaises(TopicNotWritable, Admission.of(overrides).check, "t-0", batch)

    def test_a_change_that_deletes_records_has_a_warning(self):
        """If this fails, records are deleted without a warning, or a harmless change has one."""
        self.define("nebula.retention.records long default=-1 low=-1 since=10 deletes=delete")
        for before, after, words in (
            ({}, {"retention.ms": "7"}, "older than 7 ms"),
            ({}, {"nebula.retention.records": "5"}, "A lower nebula.retention.records"),
            ({"cleanup.policy": "compact", "retention.ms": "7"}, {"retention.ms": "7"}, "older than"),
            ({"remote.storage.enable": "true"}, {}, "only in the bucket"),
        ):
            self.assertIn(words, deletion_warning(before, after))
        compact = {"cleanup.policy": "compact"}
        for before, after in (({}, {"retention.ms": "-1"}), (compact, compact | {"retention.ms": "7"})):
            self.assertIsNone(deletion_warning(before, after))
