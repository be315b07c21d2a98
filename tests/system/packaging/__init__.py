"""Tests of a release's packages, its container images, and their examples."""
