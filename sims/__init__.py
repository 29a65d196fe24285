"""The simulator, experiments and benchmarks; see `README.md`. Not part of the installed package."""

import sys

# Python sets this while it looks for the module of `python -m sims...`, so before that module's imports.
if sys.argv[:1] == ["-m"]:
    from sims.scripts.extras import explain_missing_packages

    explain_missing_packages()
