"""Tests of who is given the cluster's secret."""
