"""Advice that operators paste into a shell."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.errors.client import LEVEL_TOO_LOW, CertificateRefused, from_kafka
from nebula.errors.permissions import denial_message
from nebula.errors.words import lost_advice
from nebula.wire import errors

TIER = "quick"


class AdviceTests(SynchronousTestCase):
    def test_denial_grants_only_the_missing_permission(self):
        """If this failed, the pasted command would grant something else, or the shell would expand a name."""
        for denied, phrase, arguments in (
            (("User:bob", "READ", "TOPIC", "orders"), "read topic orders", "bob read topic orders"),
            (("User:a b", "CREATE", "TOPIC", "*"), "create every topic", "'a b' create topic '*'"),
            (("bob", "ALTER_CONFIGS", "CLUSTER", "c"), "alter the cluster's configs", "bob alter-configs cluster"),
            (("bob", "DESCRIBE", "CLUSTER", "c"), "describe the cluster", "bob describe cluster"),
        ):
            advice = "Unless an ACL denies it, an administrator can allow it with"
            expected = f"{phrase}. {advice}: nebula acl add {arguments}"
            self.assertEqual(denial_message(*denied).partition(" is not authorized to ")[2], expected)

    def test_partition_is_given_up_only_without_any_replica(self):
        """If this failed, an operator would be told to discard records that can be rescued."""
        for empty in (True, False):
            _condition, action = lost_advice("orders-0", ["n1", "n2"], empty)
            self.assertEqual(("nebula topic recreate" in action, "nebula log rescue" in action), (empty, not empty))

    def test_remedy_follows_the_details(self):
        """If this failed, an expired certificate or an unfinished upgrade would get advice that cannot help."""
        for text, replaces in (("has expired", True), ("is not yet valid", True), ("is self-signed", False)):
            self.assertEqual(CertificateRefused(text).remedy.startswith("Replace the certificate"), replaces)
        for text, upgrades in ((f"{LEVEL_TOO_LOW} refused", True), ("refused", False)):
            error = from_kafka(errors.INVALID_CONFIG, text)
            self.assertEqual((error.text, "nebula upgrade" in error.remedy), ("refused", upgrades))
