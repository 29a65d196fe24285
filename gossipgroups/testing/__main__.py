"""`python -m gossipgroups.testing FILE::TEST`.

The search lives in a separate module because worker processes import it by name.
"""

from gossipgroups.testing.search import main

if __name__ == "__main__":
    main(prog_name="python -m gossipgroups.testing")
