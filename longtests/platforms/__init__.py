"""Other operating systems and other versions of the dependencies."""
