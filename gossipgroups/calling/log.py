"""The logger that callers and servers share."""

from gossipgroups.process.logs import FieldLogger

logger = FieldLogger("gossipgroups.calling")
