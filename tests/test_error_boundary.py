"""An internal error in an optional component is logged, and membership continues."""

import pytest

from gossipgroups.error_boundary import ErrorBoundary


def test_permanent_error_is_logged_with_decreasing_frequency(internal_errors):
    boundary = ErrorBoundary("mDNS", "no peers are discovered")
    for _ in range(100):
        with boundary:
            raise OverflowError
    assert [record.count for record in internal_errors] == [1, 2, 4, 8, 16, 32, 64]
    assert {(record.component, record.exc_info[0]) for record in internal_errors} == {("mDNS", OverflowError)}


@pytest.mark.parametrize(("kind", "strict"), [(KeyboardInterrupt, False), (OverflowError, True)])
def test_interrupts_and_errors_in_strict_mode_propagate(kind, strict):
    with pytest.raises(kind), ErrorBoundary("mDNS", "no peers are discovered", strict=strict):
        raise kind
