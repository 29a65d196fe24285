"""No key is lost on its way from a file or a variable, and neither keys nor passwords are shown."""

import errno
import os
import struct
import traceback
from urllib.parse import quote, unquote

import pytest
import trio

import gossipgroups as gg
from gossipgroups.settings.key_source import find_keys
from gossipgroups.settings.url import parse_url

OLD, NEW = gg.Key(bytes(range(32))), gg.Key(bytes(range(1, 33)))
RING = gg.KeyRing([OLD, gg.PLAIN, NEW])
ACL = "system.posix_acl_access"


@pytest.mark.parametrize("separator", [" ", "", "\\n", "\\r\\n", ", ", "\t"])
def test_keys_after_lost_line_breaks_are_read(separator):
    assert gg.KeyRing.parse(RING.text.replace("\n", separator)) == RING
    assert gg.KeyRing.parse(f"{OLD.text}  # {OLD.id}{separator}{NEW.text}{separator}").keys == (OLD, NEW)


@pytest.mark.parametrize(
    ("text", "is_reported"),
    [
        (f"{NEW.text}  # replaces {OLD.text}", True),
        (f"{NEW.text}  # {OLD.id} {OLD.text}", True),
        (f"{NEW.text}\n# {OLD.text}", False),
        (f"{NEW.text}  # {NEW.id} plain", False),
        (f"# next key{OLD.text}  # {OLD.id}\n{NEW.text}", True),
    ],
    ids=range(5),
)
def test_key_in_another_comment_is_not_accepted(text, is_reported, monkeypatch, caplog):
    monkeypatch.setenv("SHOP_KEYS", text)
    assert find_keys("env:SHOP_KEYS").ids == (NEW.id,)
    assert ("comment of line 1 is ignored" in caplog.text) is is_reported
    assert OLD.text not in caplog.text


def test_rewrite_with_the_same_time_and_size_is_a_change(tmp_path):
    (file := gg.KeyFile(tmp_path / "keys")).write(RING)
    os.utime(file.path, (1, 1))
    assert (file.read(), file.changed()) == (RING, None)
    file.path.write_text(RING.use(NEW.id).text)
    os.utime(file.path, (1, 1))
    assert file.changed() == RING.use(NEW.id)


@pytest.mark.skipif(not hasattr(os, "setxattr"), reason="needs Linux")
@pytest.mark.parametrize("owner", ["file", "directory"])
def test_write_keeps_the_access_list(tmp_path, owner):
    (file := gg.KeyFile(tmp_path / "keys")).write(RING)
    # The entries of linux/posix_acl_xattr.h: the owner, user 1234, the group, the mask and others.
    entries = [(1, 6, -1), (2, 4, 1234), (4, 0, -1), (16, 4, -1), (32, 0, -1)]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    try:
        os.setxattr(*((file.path, ACL) if owner == "file" else (tmp_path, "system.posix_acl_default")), acl)
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        pytest.skip("this file system has no ACLs")
    file.write(RING.use(NEW.id))
    kept = os.getxattr(file.path, ACL) if ACL in os.listxattr(file.path) else None
    assert kept == (acl if owner == "file" else None)


@pytest.mark.skipif(not hasattr(os, "listxattr"), reason="needs Linux")
@pytest.mark.parametrize("name", ["ENOTSUP", "ENODATA", "EINVAL"])
def test_write_works_without_extended_attributes(tmp_path, name, monkeypatch):
    def refuse(path):
        raise OSError(getattr(errno, name), name)

    (file := gg.KeyFile(tmp_path / "keys")).write(RING)
    monkeypatch.setattr(os, "listxattr", refuse)
    file.write(RING.use(NEW.id))
    assert file.read() == RING.use(NEW.id)


def test_error_keeps_the_exception_that_the_caller_is_handling(tmp_path):
    def read_with_fallback():
        try:
            raise LookupError("no secret store")
        except LookupError:
            gg.KeyFile(tmp_path / "keys").read()

    (tmp_path / "keys").write_text("not a key")
    with pytest.raises(gg.InvalidValue) as failure:
        read_with_fallback()
    assert "LookupError: no secret store" in "".join(traceback.format_exception(failure.value))


async def open_with(keys):
    async with gg.open_coordinator("a", keys=keys()):
        pass


@pytest.mark.parametrize(
    "fail",
    [
        lambda: gg.Key(OLD.text),
        lambda: gg.KeyRing([OLD.text]),
        lambda: RING.use(OLD.text),
        lambda: gg.Key.parse(OLD.text + "!"),
        lambda: gg.KeyRing.parse(RING.text + "<no value>"),
        lambda: gg.KeyFile("keys").read(),
        lambda: gg.KeyFile("keys").changed(),
        lambda: gg.KeyFile(OLD.text),
        lambda: gg.get_coordinator("gossip://?keys=keys").start(),
        lambda: gg.get_coordinator("gossip://?keys=env:SHOP_KEYS"),
        lambda: gg.get_coordinator(f"gossip://?keys={OLD.text}"),
        gg.get_coordinator,
        lambda: trio.run(open_with, lambda: OLD.text),
        lambda: gg.get_coordinator(f"gossip:///prod&lock=redis://:{OLD.text[:9]}@host"),
    ],
)
def test_variables_of_a_traceback_hold_no_secret(fail, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "keys").write_text(RING.text + "<no value>")
    monkeypatch.setenv("SHOP_KEYS", RING.text + "<no value>")
    monkeypatch.setenv("GOSSIPGROUPS_KEYS", OLD.text)
    with pytest.raises(gg.InvalidValue) as failure:
        fail()
    report = traceback.TracebackException.from_exception(failure.value, capture_locals=True)
    assert OLD.text[:9] not in "".join(report.format())


@pytest.mark.parametrize(
    "path",
    [
        "prod&lock=redis%3A%2F%2F%3Ahunter2%40host",
        "prod&password=hunter2%20",
        "prod;password=hunter2&db=1",
        "prod?db=redis://:hunter2@host",
    ],
)
def test_no_repr_or_log_line_shows_a_password(path, caplog):
    caplog.set_level("INFO")
    if "?" in path:
        shown = [parse_url(f"gossip:///{path}")]
    else:
        with pytest.raises(gg.InvalidValue) as refusal:
            gg.get_coordinator(f"gossip:///{path}")
        url = f"gossip:///{quote(unquote(path), safe='')}?local_socket=0"
        shown = [refusal.value, parse_url(url)]
        with gg.get_coordinator(url, seeds=()) as coordinator:
            shown += [coordinator, coordinator._handle.settings]
    assert "hunter2" not in repr(shown) + caplog.text
