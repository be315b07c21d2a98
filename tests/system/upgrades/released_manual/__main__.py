"""Records what the programs of the last release's manual print under that release."""

import json
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.system.upgrades.released_manual.pages import PRINTED, RELEASE, page_texts, play_page

if __name__ == "__main__":
    pages = {}
    for name, text in page_texts().items():
        if "```python" in text:
            with TemporaryDirectory() as folder:
                pages[name] = play_page(name, text, Path(folder), code=Path(RELEASE.path))
    recorded = {"commit": RELEASE.commit, "pages": {name: lines for name, lines in pages.items() if lines}}
    PRINTED.write_text(json.dumps(recorded, indent=1, ensure_ascii=False) + "\n", encoding="utf-8")
