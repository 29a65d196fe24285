"""The sans-I/O rules of calls: which member gets one, and which members are avoided."""
