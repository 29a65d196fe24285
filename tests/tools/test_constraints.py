"""constraints.txt pins whatever tox installs, and `.ci/latest` tries the releases that are newer."""

import os
import subprocess

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.tools.conftest import ROOT, commit
from tests.tools.constraints import CONSTRAINTS, HEADER, list_requirements, read_environments


def read_pins():
    return [Requirement(line) for line in CONSTRAINTS.read_text("utf-8").removeprefix(HEADER).splitlines()]


def test_each_line_is_an_exact_version_without_a_source():
    for pin in read_pins():
        assert pin.url is None
        assert [specifier.operator for specifier in pin.specifier] == ["=="]


def test_each_requirement_has_a_pin_that_satisfies_it():
    pins = [(pin.name, specifier.version) for pin in read_pins() for specifier in pin.specifier]
    for requirement in map(Requirement, list_requirements()):
        versions = [version for name, version in pins if name == canonicalize_name(requirement.name)]
        is_pinned = bool(versions) and all(version in requirement.specifier for version in versions)
        assert is_pinned, f"{requirement} has no pin; run `python -m tests.tools.constraints`"


def test_only_the_environments_that_need_other_versions_are_unconstrained():
    unconstrained = {name for name, settings in read_environments().items() if not settings["constraints"]}
    assert unconstrained == {"fuzz", "oldest", "openstack"}


@pytest.mark.parametrize(("latest", "status"), [("trio==1", 0), ("trio==2", 3)])
def test_latest_releases_are_tested_only_if_they_differ(checkout, latest, status):
    commit(
        {
            ".ci/latest": (ROOT / ".ci/latest").read_text("utf-8"),
            "constraints.txt": "trio==1\n",
            "bin/python": f"#!/bin/sh\necho {latest}\n",
            "bin/tox": "#!/bin/sh\nexit 3\n",
        }
    )
    environment = os.environ | {"PATH": f"{checkout / 'bin'}{os.pathsep}{os.environ['PATH']}"}
    result = subprocess.run([".ci/latest"], env=environment, capture_output=True, text=True, check=False)
    assert result.returncode == status
    assert (f"+{latest}" in result.stdout) == bool(status)
