"""Re-exports `gossipgroups.testing.sweep` for backward compatibility."""

from gossipgroups.testing.sweep import CaseFailed, Where, options, sweep, sweep_on

__all__ = ["CaseFailed", "Where", "options", "sweep", "sweep_on"]
