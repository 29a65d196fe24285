"""The items are alarms. Run as a program, this creates them."""

import sys
import uuid
from datetime import datetime

from aodh import service, storage
from aodh.storage.models import Alarm

from tests.openstack.plugins import ITEMS, record


class Evaluator:
    def __init__(self, conf):
        pass

    def evaluate(self, alarm):
        record([alarm.name])


def create_alarms():
    store = storage.get_connection_from_config(service.prepare_service(sys.argv[1:]))
    store.upgrade()
    fields = {"type": "probe", "enabled": True, "state": "ok", "severity": "low", "rule": {}}
    fields |= dict.fromkeys(("description", "user_id", "project_id", "state_reason"), "test")
    fields |= dict.fromkeys(("timestamp", "state_timestamp", "evaluate_timestamp"), datetime(2020, 1, 1))
    fields |= {f"{state}_actions": [] for state in ("ok", "alarm", "insufficient_data")}
    fields |= {"repeat_actions": False, "time_constraints": []}
    for item in ITEMS:
        store.create_alarm(Alarm(alarm_id=str(uuid.uuid4()), name=str(item), **fields))


if __name__ == "__main__":
    create_alarms()
