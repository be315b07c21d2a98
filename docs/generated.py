"""Writes the pages of errors, metrics and the console's API: ``python docs/generated.py``, which `make reference` runs."""

from pathlib import Path

from nebula.broker.http.console.responses import reference as console_api
from nebula.broker.monitoring import metrics_reference as metrics
from nebula.errors import reference as errors

PAGES = {"console-api.md": console_api.page, "errors.md": errors.page, "metrics.md": metrics.page}
"""The function that generates each page."""

if __name__ == "__main__":
    for name, page in PAGES.items():
        (Path(__file__).parent / name).write_text(page(), encoding="utf-8")
