"""Files for the tests of `nebula apply`."""

import re
from pathlib import Path

from nebula.cli.apply.parsing import normalize_text, parse_declaration, parse_toml
from tests.support import ROOT

EXAMPLE = re.search(r"```toml\n(.*?)```", (ROOT / "docs/apply.md").read_text(), re.S)[1]
"""The file of the manual."""
ENVIRON = {"BILLING_PASSWORD": "sesame"}


def declare(text, folder=Path(), environ=ENVIRON):
    data = text if isinstance(text, bytes) else text.encode()
    return parse_declaration(parse_toml(normalize_text(data)), folder, environ)


def acl_entry(user="a", operation="read", name="t", more=""):
    return f'[[acls]]\nuser = "{user}"\noperations = ["{operation}"]\nkind = "topic"\nname = "{name}"\n{more}\n'
