"""A scorecard of everyday situations, which compares this checkout with releases; see `README.md`."""
