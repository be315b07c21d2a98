"""The owner of a node's files under `twistd --uid`."""

import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.process import ownership
from nebula.model import StartRefused

TIER = "quick"

USER = 54_321


class OwnershipTests(SynchronousTestCase):
    """This process stands for root."""

    def setUp(self):
        self.folder, self.changed = Path(self.mktemp()), []
        self.patch(ownership, "ROOT", os.geteuid())
        self.patch(os, "chown", lambda name, *owner, **_options: self.changed.append((name, *owner)))

    def test_a_new_directory(self):
        """If this failed, the node could not write to its own files, or a link would give another file away."""
        outside = self.folder.with_name("outside")
        outside.touch()
        with ownership.creating_for(str(self.folder), USER, 7):
            (self.folder / "inner").mkdir(parents=True)
            (self.folder / "inner/lock").touch()
            (self.folder / "hard").hardlink_to(outside)
        self.assertEqual(sorted(self.changed), [(".", USER, 7), (".", USER, 7), ("lock", USER, 7)])

    def test_an_existing_directory(self):
        """If this failed, root's own files would be given away, or the start would end in a traceback."""
        self.folder.mkdir(0o700)
        (self.folder / "key").touch()
        refused = self.assertRaises(StartRefused, ownership.creating_for(str(self.folder), USER, 7).__enter__)
        self.assertIn("chown -R", str(refused))
        self.folder.chmod(0o777)
        for uid, name in (None, "mine"), (USER, "lock"):
            with ownership.creating_for(str(self.folder), uid, 7):
                (self.folder / name).touch()
        self.assertEqual(self.changed, [("lock", USER, 7)])
