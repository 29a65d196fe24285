"""Reads the samples of a metric."""


def nonzero(families, name):
    """Return the samples of a metric that are not 0, by their label values."""
    return {
        tuple(sample.labels.values()): sample.value
        for family in families
        for sample in family.samples
        if sample.name == f"gossipgroups_{name}" and sample.value
    }
