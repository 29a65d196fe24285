"""The simulator, experiments and benchmarks; see `README.md`. Not part of the installed package."""

import os
import sys

# Python sets this while it looks for the module of `python -m sims...`, so before that module's imports.
if sys.argv[:1] == ["-m"]:
    from sims.scripts.extras import explain_missing_packages

    explain_missing_packages()
    # Simulated nodes read the variables too, and a result must not depend on the shell. Only the benchmark
    # of the interfaces sets any for its own child processes.
    if not any(argument.startswith("sims.interfaces") for argument in sys.orig_argv):
        from gossipgroups.settings.environment import VARIABLES

        for variable in VARIABLES.values():
            os.environ.pop(variable, None)
