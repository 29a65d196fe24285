"""UDP sockets and the advertised address."""
