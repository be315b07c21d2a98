"""Clusters of real processes under kills, pauses and load."""
