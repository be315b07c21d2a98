"""Tests of `nebula.celery`."""
