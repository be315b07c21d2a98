"""Tests of whole systems: several packages at once, outside programs, earlier releases and the manual."""
