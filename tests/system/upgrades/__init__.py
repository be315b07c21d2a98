"""Upgrades: nodes of earlier releases beside those of this one, their data, and programs that were written for them."""
