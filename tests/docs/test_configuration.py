"""The generated table in the configuration guide."""

from tests.docs.config_table import PAGE, updated


def test_table_of_fields_is_current():
    page = PAGE.read_text("utf-8")
    assert page == updated(page), "run `python -m tests.docs.config_table`"
