"""The first steps of a user, in processes that imitate macOS and Windows."""

from nebula.testing import Broker
from tests.platforms.test_other_systems import HERE, ImitationTestCase

TIER = "full"


class OtherSystemsTests(ImitationTestCase):
    """The first steps of a user without Linux."""

    def test_macos(self) -> None:
        """If this fails, the test broker, the client or a command needs a feature that only Linux has."""
        self.assertIn("passed on darwin", self.python("macos", str(HERE / "tour.py")))

    def test_windows(self) -> None:
        """If this fails, the client or a command needs POSIX, or `nebula dev` ends in a traceback."""
        with Broker() as broker:
            self.assertTrue(broker.registry_url)
            self.assertIn("passed", self.python("windows", str(HERE / "tour.py"), broker.bootstrap))
