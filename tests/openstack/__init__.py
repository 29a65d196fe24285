"""Unmodified OpenStack services on the tooz driver: `tox -e openstack`."""
