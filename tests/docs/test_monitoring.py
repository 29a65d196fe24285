"""Tests for the dashboard and alert rules in docs/monitoring.

Tests that need promtool are skipped without it, or fail if GOSSIPGROUPS_PROMTOOL is "required".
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
    result = subprocess.run([program, *arguments], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def expressions() -> list[str]:
    """Return the dashboard's PromQL queries with Grafana variables substituted."""
    panels = json.loads(DASHBOARD.read_text("utf-8"))["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    return [re.sub(r"\$__\w+", "5m", query).replace("$job", "prod") for query in queries]


async def test_referenced_metrics_are_exported() -> None:
    async with gg.open_coordinator("host-1", seeds=()) as coordinator:
        metrics = list(CoordinatorCollector(coordinator).collect())
    exported = {metric.name + suffix for metric in metrics for suffix in SUFFIXES[metric.type]}
    for path in (ALERTS, DASHBOARD):
        referenced = set(re.findall(r"\bgossipgroups_\w+", path.read_text("utf-8")))
        assert referenced
        assert referenced <= exported, path.name


def test_alert_rules_fire_in_expected_scenarios() -> None:
    promtool("check", "rules", str(ALERTS))
    promtool("test", "rules", str(ROOT / "tests" / "alerts_test.yml"))


def test_dashboard_queries_are_valid_promql(tmp_path: Path) -> None:
    rules = [{"record": f"panel:{number}", "expr": query} for number, query in enumerate(expressions())]
    path = tmp_path / "rules.json"  # JSON is valid YAML
    path.write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    promtool("check", "rules", str(path))
