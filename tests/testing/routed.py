"""The former name of `python -m sims.jobs --requests`."""

from sims.jobs.__main__ import main  # released in 0.4.0

if __name__ == "__main__":
    main(default_map={"requests": True})
