"""CPU cost per datagram for a node in an idle cluster, with and without socket I/O."""
