"""The files that any release saved must still open, with all their content.

Each `history-VERSION.tar.xz` holds the journals of a short history, which that release judged to hold.
`stored/` has the other kinds of files.
"""

import json
import tarfile
from base64 import b64encode
from pathlib import Path

import pytest
from click.testing import CliRunner

from sims.nemesis.history import History
from sims.nemesis.verdict import Verdict
from sims.report.__main__ import main as report
from sims.report.removed import REMOVED
from sims.report.results import find
from tests.compat.stored import RELEASES
from tests.compat.stored.contents import READERS
from tests.support.releases import LAST_RELEASE

HERE = Path(__file__).parent
HISTORIES = {
    "0.6.0": (5, 31),
    "0.7.0": (5, 29),
    "0.8.0": (7, 33),
    "0.9.0": (6, 43),
    "0.10.0": (11, 33),
    "0.11.0": (12, 51),
    "0.12.0": (16, 64),
    "0.13.0": (25, 106),
}
"""The number of faults and of seconds in each."""
FIRST_RELEASES = {"examples": "0.2.0", "scenarios": "0.3.0", "scores": "0.6.0"}
"""For the kinds of files that 0.1.0 did not have."""


def unpack(path, folder):
    with tarfile.open(path) as archive:
        for member in filter(tarfile.TarInfo.isfile, archive):
            target = folder / member.name
            target.parent.mkdir(parents=True, exist_ok=True)
            target.touch(0o600)  # for the key files
            target.write_bytes(archive.extractfile(member).read())


def differences(recorded, today, path):
    """Yield what is lost or changed. Fields that a later release has added do not count."""
    if isinstance(recorded, dict) and isinstance(today, dict):
        for key, value in recorded.items():
            if key in today:
                yield from differences(value, today[key], f"{path}.{key}")
            else:
                yield f"{path}.{key} is lost"
    elif isinstance(recorded, list) and isinstance(today, list) and len(recorded) == len(today):
        for index, pair in enumerate(zip(recorded, today, strict=True)):
            yield from differences(*pair, f"{path}[{index}]")
    elif json.dumps(recorded) != json.dumps(today) and recorded != today:  # NaN is not equal to itself
        yield f"{path} was {recorded!r}, and is {today!r}"


@pytest.mark.parametrize("version", HISTORIES)
def test_saved_history_keeps_its_verdict(version, tmp_path):
    unpack(HERE / f"history-{version}.tar.xz", tmp_path)
    faults, seconds = HISTORIES[version]
    assert str(Verdict(History.load(tmp_path))) == f"holds ({faults} faults, {seconds} s)"


@pytest.mark.parametrize("version", RELEASES)
def test_stored_files_keep_their_content(version, tmp_path):
    unpack(HERE / "stored" / f"{version}.tar.xz", tmp_path)
    recorded = json.loads((tmp_path / "contents.json").read_text("utf-8"))
    so_far = list(RELEASES)[: list(RELEASES).index(version) + 1]
    kinds = {kind for kind in READERS if FIRST_RELEASES.get(kind, "0.1.0") in so_far}
    assert {path.partition("/")[0] for path in recorded} == kinds
    found = []
    for path, content in recorded.items():
        found += differences(content, READERS[path.partition("/")[0]](tmp_path / path), path)
    assert found == []


@pytest.mark.parametrize("version", RELEASES)
def test_results_of_removed_experiments_are_reported_whole(version, tmp_path):
    unpack(HERE / "stored" / f"{version}.tar.xz", tmp_path)
    results, out = tmp_path / "results", tmp_path / "report.html"
    found, missing = find(results, list(REMOVED))
    assert missing == []
    assert {result.experiment.name for result in found} == {
        folder.name for folder in results.iterdir() if folder.name in REMOVED
    }
    assert CliRunner().invoke(report, ["--results", results, "--out", out]).exit_code == 0
    page = out.read_text("utf-8")
    for result in found:
        saved = (results / result.experiment.name / "tables.md").read_text("utf-8")
        assert "\n".join(table.markdown() for table in result.tables) == saved
        assert all(table.html() in page for table in result.tables)
        assert b64encode(result.plot).decode() in page


def test_last_release_has_stored_its_files():
    version, commit = list(RELEASES.items())[-1]
    assert commit == LAST_RELEASE
    assert version in HISTORIES


def test_only_added_fields_are_no_difference():
    recorded = {"steps": [{"seconds": 1, "host": "a"}], "groups": ["red", "blue"]}
    today = {"steps": [{"seconds": 2, "added": 0}], "groups": ["red"]}
    assert list(differences(recorded, today, "file")) == [
        "file.steps[0].seconds was 1, and is 2",
        "file.steps[0].host is lost",
        "file.groups was ['red', 'blue'], and is ['red']",
    ]
