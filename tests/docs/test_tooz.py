"""The tooz page's table of differences from the native API, and its replacement for `zake://`."""

import re

import pytest
from tooz import coordination

import gossipgroups
from tests.support.manual import ROOT

pytestmark = pytest.mark.usefixtures("own_runtime_directory")


def test_table_names_exist_on_their_own_side():
    section = (ROOT / "docs" / "tooz.md").read_text("utf-8").split("## Moving to the native API")[1]
    rows = [line.split("|")[1:3] for line in section.split("\n## ")[0].splitlines() if line.startswith("| ")]
    theirs = {*dir(coordination), *dir(coordination.CoordinationDriver), "ToozError", "get"}
    ours = {*gossipgroups.__all__, *dir(gossipgroups.BlockingCoordinator), "get", "owner"}
    for side, known in enumerate((theirs, ours | {"OSError", "TimeoutError"})):
        code = " ".join(f"`{span}`" for row in rows for span in re.findall("`(.+?)`", row[side]))
        names = {*re.findall(r"(\w+)\(", code), *re.findall(r"`([a-z]+_\w+|[A-Z][a-z]*[A-Z]\w+)`", code)}
        assert names
        assert names - known == set()


def test_both_apis_share_a_group_but_return_different_types(tmp_path):
    url = "gossip:///test-1"
    theirs = coordination.get_coordinator(f"{url}?locks=file://{tmp_path}", b"host-1")
    theirs.start()
    try:
        with gossipgroups.get_coordinator(url, b"host-2") as ours, theirs.get_lock(b"lock"):
            assert theirs.create_group(b"workers").get() is None
            theirs.join_group_create(b"workers")
            assert ours.join_group(b"workers", create=True).get() is True
            assert theirs.get_members(b"workers").get() == {b"host-1", b"host-2"}
            assert ours.get_members(b"workers").get() == {"host-1", "host-2"}
            address = theirs.get_member_info(b"workers", b"host-1").get()["address"]
            assert str(ours.get_member_info("workers", "host-1").get().address) == address
    finally:
        theirs.stop()
