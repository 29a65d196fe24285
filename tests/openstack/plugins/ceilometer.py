"""The items are resources to poll."""

from ceilometer.polling import plugin_base

from tests.openstack.plugins import ITEMS, record


class Discovery(plugin_base.DiscoveryBase):
    def discover(self, manager, param=None):
        return list(map(str, ITEMS))


class Pollster(plugin_base.PollsterBase):
    default_discovery = "items"

    def get_samples(self, manager, cache, resources):
        record(sorted(resources))
        return []


class QuietPollster(Pollster):
    """Has another interval, so that a second thread calls `run_watchers`."""

    def get_samples(self, manager, cache, resources):
        return []
