"""Tests of the distribution of the cluster's secret."""
