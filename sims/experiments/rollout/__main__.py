"""Entry point for `python -m sims.experiments.rollout`."""

from sims.experiments.experiment import main

if __name__ == "__main__":
    main("rollout")
