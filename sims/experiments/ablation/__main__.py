"""Entry point for `python -m sims.experiments.ablation`."""

from sims.experiments.experiment import main

if __name__ == "__main__":
    main("ablation")
