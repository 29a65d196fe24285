"""Generates the manual's screenshots: `python -m tests.picture docs/live-page.png docs/timeline.png`.

The file's name selects the picture. Requires Chromium and the `sims` and `test` extras.
"""

import subprocess
import sys
import tempfile
from base64 import b64decode
from io import BytesIO
from pathlib import Path

from PIL import Image
from selenium.webdriver import Chrome
from selenium.webdriver.support.ui import WebDriverWait

from tests.support.browser import WAIT, chromium, emulate
from tests.support.commands import ESCAPES, IN_A_TERMINAL, running

WIDTH = 1100
COLOURS = 64


def capture(browser: Chrome, top: float, bottom: float) -> bytes:
    """Return a strip of the page as a PNG."""
    clip = {"x": 0, "y": top, "width": WIDTH, "height": bottom - top, "scale": 2}
    shot = browser.execute_cdp_cmd("Page.captureScreenshot", {"captureBeyondViewport": True, "clip": clip})
    return b64decode(shot["data"])


def bounds(browser: Chrome, selector: str) -> dict[str, float]:
    return browser.execute_script(
        "return document.querySelector(arguments[0]).getBoundingClientRect().toJSON()", selector
    )


def live_page(browser: Chrome, scratch: Path) -> bytes:
    """Show `gossipgroups demo --http` after the last step."""
    with running("demo", "--http", "0", command=IN_A_TERMINAL, TERM="xterm", COLUMNS="120") as demo:
        url = ESCAPES.sub("", demo.line("live page: ")).split("live page: ")[1].strip()
        demo.line("serving the page until Ctrl-C")
        browser.get(url)
        WebDriverWait(browser, WAIT).until(lambda _: "node-5 left" in browser.page_source)
        picture = capture(browser, 0, bounds(browser, "#columns")["bottom"] + 16)
        demo.send_line("\x03")
        demo.end()
    return picture


def timeline(browser: Chrome, scratch: Path) -> bytes:
    """Show the timeline of the README's simulation."""
    scenario = ["simulate", "--nodes", "12", "--shards", "64", "--cut", "4:60s"]
    page = scratch / "run.html"
    subprocess.run([sys.executable, "-m", "gossipgroups.cli", *scenario, "--html", page], check=True)
    browser.get(page.as_uri())
    chart = bounds(browser, "#timeline")
    return capture(browser, chart["top"], chart["bottom"])


def main(path: Path) -> None:
    draw = {"live-page.png": live_page, "timeline.png": timeline}[path.name]
    with tempfile.TemporaryDirectory() as scratch, chromium(Path(scratch, "profile")) as browser:
        emulate(browser, WIDTH, 800, prefers_color_scheme="light", prefers_reduced_motion="reduce")
        shot = draw(browser, Path(scratch))
    with Image.open(BytesIO(shot)) as picture:
        picture.convert("RGB").quantize(COLOURS, dither=Image.Dither.NONE).save(path, optimize=True)


if __name__ == "__main__":
    for name in sys.argv[1:]:
        main(Path(name))
