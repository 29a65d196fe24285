"""Measures the failover time and hash ring correctness of tooz partitioners in real processes.

Only tooz's public interface is used, so any of its drivers can be measured.
"""
