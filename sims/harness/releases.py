"""Imports the library of a commit beside the checkout's, so that both can run in one simulation."""

import atexit
import re
import shutil
import sys
from functools import cache
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from tempfile import mkdtemp

from sims.scorecard.archive import extract

_OWN_IMPORT = re.compile(r"^(\s*from )gossipgroups\b", re.MULTILINE)


@cache
def import_release(commit: str) -> str:
    """Import a commit's library under another name, and return that name. Raises `CommitUnavailable`.

    Only its imports are rewritten.
    """
    name = f"gossipgroups_{commit}"
    folder = Path(mkdtemp(prefix=f"{name}-"))
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    extract(commit, folder, "gossipgroups")
    for source in folder.rglob("*.py"):
        source.write_text(_OWN_IMPORT.sub(rf"\1{name}", source.read_text("utf-8")), "utf-8")
    spec = spec_from_file_location(name, folder / "gossipgroups" / "__init__.py")
    if spec is None or spec.loader is None:
        raise ImportError(f"cannot import the library of commit {commit}; name a commit that has it")
    sys.modules[name] = package = module_from_spec(spec)
    spec.loader.exec_module(package)
    return name
