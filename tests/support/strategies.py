"""Hypothesis strategies that several tests share."""

from hypothesis import strategies as st

CHARACTERS = st.characters(exclude_categories=["Cs"])
"""All that UTF-8 has, which is also what `st.text()` draws from; but that takes five seconds to find it out."""
