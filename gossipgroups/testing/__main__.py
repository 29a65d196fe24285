"""`python -m gossipgroups.testing FILE::TEST`."""

from gossipgroups.testing.search import main

if __name__ == "__main__":
    main(prog_name="python -m gossipgroups.testing")
