"""Entry point for `python -m gossipgroups.cli`."""

from gossipgroups.cli import main

if __name__ == "__main__":
    main()
