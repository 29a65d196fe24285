"""The certificates that prove the cluster's key, and the TLS contexts of callers and servers."""
