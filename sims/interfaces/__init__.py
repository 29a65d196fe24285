"""Times each feature through each interface, beside a baseline; see `README.md`."""
