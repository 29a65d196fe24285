"""Direct requests and replies between members: the protocol behind `ask` and `answer`."""
