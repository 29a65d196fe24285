"""The entry point `python -m checks`."""

import os
import signal
from pathlib import Path

from checks.command import main
from checks.tasks import TASKS

if __name__ == "__main__":
    os.chdir(Path(__file__).parents[1])
    # Shells start background jobs with SIGINT ignored, and the tasks would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # as it is under nohup
        signal.signal(signal.SIGHUP, signal.default_int_handler)
    main(prog_name="python -m checks", obj=TASKS)
