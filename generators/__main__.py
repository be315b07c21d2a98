"""Write all generated files."""

from generators import files

for path, text in files():
    path.write_text(text, encoding="utf-8")
