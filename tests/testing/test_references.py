"""The search of the heap for saved references to clocks."""

import gc
import weakref

from gossipgroups.testing.references import SavedReferences


class Temporary:
    pass


def test_search_keeps_no_object_alive():
    """Left to the garbage collector, a `BytesIO` can be finalised before its view, which is an error."""
    gc.disable()
    try:
        temporary = Temporary()
        reference = weakref.ref(temporary)
        with SavedReferences({}, (), lambda method: method).replaced():
            del temporary
            assert reference() is None
    finally:
        gc.enable()
