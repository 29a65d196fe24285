"""The receive path: validates incoming datagrams and dispatches their contents."""
