"""The harness that benchmarks share: worker processes, their reports, and network namespaces."""
