"""Entry point for `python -m sims.experiments.deployment`."""

from sims.experiments.experiment import main

if __name__ == "__main__":
    main("deployment")
