"""The logger that callers and servers share."""

from gossipgroups.logs import FieldLogger

logger = FieldLogger("gossipgroups.calling")
