"""Small git checkouts in which the command runs harmless tasks."""

import pytest

from tests.checks.support import enter_new_checkout


@pytest.fixture
def checkout(tmp_path):
    with enter_new_checkout(tmp_path):
        yield tmp_path
