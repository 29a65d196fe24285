"""The part of the search with `--share` that divides named keys, through rollouts and growth."""
