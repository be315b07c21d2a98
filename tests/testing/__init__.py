"""Tests of `nebula.testing`, the support for applications' tests."""
