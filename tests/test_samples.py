"""All stored output is what the code produces now."""

import pytest

from tests.docs import config_table
from tests.samples import COMMAND, STORED
from tests.tiers import defer
from tests.traces import runner

CHEAP = [*runner.SCENARIOS, config_table.PAGE]


@pytest.mark.parametrize("path", defer(STORED, to="long", keep=CHEAP), ids=lambda path: path.name)
@pytest.mark.stored_output
def test_stored_output_is_current(path):
    text = path.read_text("utf-8")
    assert text == STORED[path](text), f"{path.name} is outdated; if the change is intended, run `{COMMAND}`"
