"""The encoding of reports."""

from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.jobs.rules.job import MAX_SHARDS
from gossipgroups.jobs.rules.report import MAX_TEXT, Report, decode_report
from gossipgroups.protocol.registers import MAX_CAPABILITIES


@given(st.text(st.characters(codec="utf-8"), max_size=300) | st.just("\udcff" * 50))
def test_largest_report_fits_in_the_capabilities(text):
    everything, many = 2**MAX_SHARDS - 1, 2**32 - 1
    report = Report(everything, everything, many, many, True, many, many, many, text, text)
    packed = report.encode()
    assert len(packed) <= MAX_CAPABILITIES
    assert decode_report(packed)[:-2] == report[:-2]
    if text.isascii() and len(text) <= MAX_TEXT:
        assert decode_report(packed) == report


@given(st.binary(max_size=12))
def test_other_bytes_are_an_empty_report(packed):
    assert decode_report(packed) == Report()
    assert Report().encode() is None
