"""Names and passwords that clients normalize differently."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.wire.scram import is_ambiguous

TIER = "quick"


class NormalizationTests(SynchronousTestCase):
    def test_a_text_that_either_normalization_changes_is_ambiguous(self):
        """If this failed, a password would be accepted with which only some clients can authenticate."""
        for text, expected in (
            ("plain", False),
            ("\N{GRINNING FACE}", False),  # SASLprep rejects it, so it stays as it is
            ("a\N{SOFT HYPHEN}b", True),  # only SASLprep changes it
            ("\N{GRINNING FACE}\N{LATIN SMALL LIGATURE FI}", True),  # only NFKC changes it
        ):
            self.assertEqual(is_ambiguous(text), expected, ascii(text))
