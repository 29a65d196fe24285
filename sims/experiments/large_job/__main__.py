"""Entry point for `python -m sims.experiments.large_job`."""

from sims.experiments.experiment import main

if __name__ == "__main__":
    main("large_job")
