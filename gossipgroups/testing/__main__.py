"""`python -m gossipgroups.testing FILE::TEST`."""

import sys

from gossipgroups.extras import requiring_extra

COMMAND = "python -m gossipgroups.testing"

if __name__ == "__main__":
    try:
        with requiring_extra(COMMAND, "testing"):
            import pytest  # noqa: F401 - only the workers use it, and each would fail by itself

            from gossipgroups.testing.search import main
    except ModuleNotFoundError as error:
        print(error, file=sys.stderr)
        sys.exit(2)
    main(prog_name=COMMAND)
