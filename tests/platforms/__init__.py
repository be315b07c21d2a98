"""macOS and Windows, as far as Linux can imitate them. `tour.py` also runs on the real systems."""
