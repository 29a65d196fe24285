"""The items are evenly spaced shards of zones."""

from designate.conf import CONF
from designate.producer import tasks
from oslo_config import cfg

from tests.openstack.plugins import ITEMS, record

SPACING = 4096 // len(ITEMS)

CONF.register_opts([cfg.IntOpt("interval")], group="producer_task:probe")


class Task(tasks.PeriodicTask):
    __plugin_name__ = "probe"

    def __call__(self):
        record(item for item in ITEMS if item * SPACING in self.my_partitions)
