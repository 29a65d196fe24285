"""`python -m sims run`: simulates a user's scenario and summarises what applications see. See README.md."""
