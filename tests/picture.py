"""Generates the README screenshot: `python -m tests.picture docs/live-page.png`.

It shows `gossipgroups demo --http` after the last step. Requires Chromium and the `sims` and `test` extras.
"""

from __future__ import annotations

import sys
import tempfile
from base64 import b64decode
from io import BytesIO
from pathlib import Path

from PIL import Image
from selenium.webdriver.support.ui import WebDriverWait

from tests.cli.test_commands import ESCAPES, IN_A_TERMINAL, running
from tests.support.browser import WAIT, chromium, emulate

WIDTH = 1100
COLOURS = 64


def main(path: Path) -> None:
    with (
        running("demo", "--http", "0", command=IN_A_TERMINAL, TERM="xterm", COLUMNS="120") as demo,
        tempfile.TemporaryDirectory() as profile,
        chromium(Path(profile)) as browser,
    ):
        url = ESCAPES.sub("", demo.line("live page: ")).split("live page: ")[1].strip()
        demo.line("serving the page until Ctrl-C")
        emulate(browser, WIDTH, 800, prefers_color_scheme="light", prefers_reduced_motion="reduce")
        browser.get(url)
        WebDriverWait(browser, WAIT).until(lambda _: "node-5 left" in browser.page_source)
        end = "return document.getElementById('columns').getBoundingClientRect().bottom"
        clip = {"x": 0, "y": 0, "width": WIDTH, "height": browser.execute_script(end) + 16, "scale": 2}
        shot = browser.execute_cdp_cmd(
            "Page.captureScreenshot", {"captureBeyondViewport": True, "clip": clip}
        )
        demo.send_line("\x03")
        demo.end()
    with Image.open(BytesIO(b64decode(shot["data"]))) as picture:
        picture.convert("RGB").quantize(COLOURS, dither=Image.Dither.NONE).save(path, optimize=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
