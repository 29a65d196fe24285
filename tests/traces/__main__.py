"""The former name of `python -m tests.samples`."""

from tests.samples import main

main()  # released in 0.6.0
