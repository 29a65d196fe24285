"""Histories and scores that a release saved must still open.

Each `history-VERSION.tar.xz` holds the journals of a short history, which that release judged to hold.
"""

import tarfile
from pathlib import Path

import pytest

from sims.nemesis.history import History
from sims.nemesis.verdict import Verdict
from sims.scorecard.scores import load_scores
from tests.support.releases import SINCE_0_6, Release


@pytest.mark.parametrize(
    ("version", "faults", "seconds"),
    [("0.6.0", 5, 31), ("0.7.0", 5, 29), ("0.8.0", 7, 33), ("0.9.0", 6, 43), ("0.10.0", 11, 33)],
)
def test_saved_history_keeps_its_verdict(version, faults, seconds, tmp_path):
    with tarfile.open(Path(__file__).with_name(f"history-{version}.tar.xz")) as archive:
        for journal in archive:
            (tmp_path / journal.name).write_bytes(archive.extractfile(journal).read())
    assert str(Verdict(History.load(tmp_path))) == f"holds ({faults} faults, {seconds} s)"


@pytest.mark.parametrize("commit", SINCE_0_6)
def test_saved_scores_still_load(commit):
    paths = list(Release.from_git(commit).folder.glob("sims/scorecard/baselines/*.json"))
    assert paths
    for path in paths:
        assert load_scores(path)
