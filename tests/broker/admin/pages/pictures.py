"""The manual's pictures of the console: `python -m tests.broker.admin.pages.pictures` takes them all again,
of made-up clusters."""

import base64

from tests.broker.admin.pages.browser import ConsoleTab, beside, fake
from tests.support import ROOT

FOLDER = ROOT / "docs" / "images"
SHOTS = {
    "console-overview": ("dying", "#/", 1240, 720, "What may I stop?"),
    "console-raft": ("dying", "#/raft?open=orders-3", 1240, 700, "last report"),
    "console-records": (
        "three",
        "#/topics/orders?value=status%3Dfailed&open=2%2F105683",
        1240,
        760,
        "Publish again…",
    ),
    "console-group": ("three", "#/groups/billing", 1240, 700, "connection closed"),
    "console-jobs": ("three", "#/groups/mailers/jobs?state=retrying", 1240, 680, "mails-0@5210"),
    "console-acls": ("three", "#/rights?user=billing&name=orders", 1240, 620, "The deciding ACL"),
    "console-chaos": ("chaos", "#/chaos", 1240, 620, "4,711"),
    "console-phone": ("broken", "#/", 400, 760, "Nodes"),
}
"""Scene, page, width, height, and a text that shows that it is there."""
WEBP = """async png => {
  const image = await createImageBitmap(await (await fetch('data:image/png;base64,' + png)).blob());
  const canvas = new OffscreenCanvas(image.width, image.height);
  canvas.getContext('2d').drawImage(image, 0, 0);
  const bytes = new Uint8Array(await (await canvas.convertToBlob({type: 'image/webp', quality: 0.86})).arrayBuffer());
  return btoa(Array.from(bytes, byte => String.fromCharCode(byte)).join(''));
}"""
"""Chromium writes WebP, which is a third of the size.
It does so on an empty page, for the console's own lets nothing be fetched."""


def main() -> None:
    """Take each picture light and dark."""
    with ConsoleTab("about:blank") as press:
        for name, (scene, url_hash, width, height, text) in SHOTS.items():
            for theme in ("light", "dark"):
                with ConsoleTab(f"{fake()}/{scene}/{url_hash}", width, height, theme, reduced_motion="reduce") as tab:
                    tab.page.locator("main").get_by_text(text).first.wait_for()
                    tab.page.wait_for_function("document.fonts.ready")
                    tab.page.wait_for_timeout(1200)  # for the canvas and the plot, which tell nobody when they are done
                    png = tab.page.screenshot()
                path = FOLDER / f"{name}-{theme}.webp"
                path.write_bytes(base64.b64decode(press.page.evaluate(WEBP, base64.b64encode(png).decode())))
                print(path.name, path.stat().st_size // 1000, "kB")


if __name__ == "__main__":
    beside(main)()
