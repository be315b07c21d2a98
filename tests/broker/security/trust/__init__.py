"""Tests of certificates, and of authentication between the nodes of a secured cluster."""
