"""Write all generated files, or print one appendix of the manual."""

from argparse import ArgumentParser

from generators import APPENDICES, appendix, files

parser = ArgumentParser(prog="python -m generators", description=__doc__)
parser.add_argument("appendix", nargs="?", choices=APPENDICES)
if name := parser.parse_args().appendix:
    print(appendix(name), end="")
else:
    for path, text in files():
        path.write_text(text, encoding="utf-8")
