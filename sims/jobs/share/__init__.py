"""The search for jobs with a `Share`."""
