"""Tests of `nebula.old_formats`. Those with the files of real releases are in `tests.system.upgrades`."""
