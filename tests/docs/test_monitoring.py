"""The dashboard and alert rules of docs/monitoring: their metrics exist, and the rules fire when they should.

promtool checks the rules. Without it these tests are skipped, or fail if GOSSIPGROUPS_PROMTOOL is "required".
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

import gossipgroups as gg
from gossipgroups.web import CoordinatorCollector

ROOT = Path(__file__).parents[2]
ALERTS = ROOT / "docs" / "monitoring" / "alerts.yml"
DASHBOARD = ROOT / "docs" / "monitoring" / "dashboard.json"
SUFFIXES = {"counter": ("_total",), "gauge": ("",), "histogram": ("_bucket", "_count", "_sum")}


def promtool(*arguments: str) -> None:
    program = shutil.which("promtool")
    if program is None:
        reason = "needs promtool: apt-get install prometheus"
        if os.environ.get("GOSSIPGROUPS_PROMTOOL") == "required":
            pytest.fail(reason)
        pytest.skip(reason)
    done = subprocess.run([program, *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def expressions() -> list[str]:
    """What the panels of the dashboard ask, with values for its variables."""
    panels = json.loads(DASHBOARD.read_text("utf-8"))["panels"]
    asked = [target["expr"] for panel in panels for target in panel["targets"]]
    return [re.sub(r"\$__\w+", "5m", each).replace("$job", "prod") for each in asked]


async def test_every_metric_that_is_asked_for_is_exported() -> None:
    async with gg.open_coordinator("host-1", seeds=()) as coordinator:
        metrics = list(CoordinatorCollector(coordinator).collect())
    exported = {metric.name + suffix for metric in metrics for suffix in SUFFIXES[metric.type]}
    for path in (ALERTS, DASHBOARD):
        asked = set(re.findall(r"\bgossipgroups_\w+", path.read_text("utf-8")))
        assert asked
        assert asked <= exported, path.name


def test_the_alert_rules_fire_when_they_should() -> None:
    promtool("check", "rules", str(ALERTS))
    promtool("test", "rules", str(ROOT / "tests" / "alerts_test.yml"))


def test_prometheus_understands_the_dashboard(tmp_path: Path) -> None:
    rules = [{"record": f"panel:{number}", "expr": each} for number, each in enumerate(expressions())]
    path = tmp_path / "rules.json"  # JSON is YAML, too
    path.write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    promtool("check", "rules", str(path))
