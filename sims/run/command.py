"""The command `python -m sims run`: `gossipgroups simulate`, with bare membership on the faster engine."""

from gossipgroups.simulator.command import EPILOG, HELP, MAX_RUNS, make_command
from sims.run.simulate import simulate

__all__ = ["EPILOG", "HELP", "MAX_RUNS", "run"]  # 0.3.0 defined the constants here

run = make_command("run", "python -m sims run", simulate)
