"""The former name of `python -m sims.jobs`."""

from sims.jobs.__main__ import main  # released in 0.3.0

if __name__ == "__main__":
    main()
