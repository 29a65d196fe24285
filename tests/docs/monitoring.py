"""Evaluates the dashboard's panels and the alert rules with promtool."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
ALERTS = ROOT / "docs" / "monitoring" / "alerts.yml"
DASHBOARD = ROOT / "docs" / "monitoring" / "dashboard.json"
PANELS = json.loads(DASHBOARD.read_text("utf-8"))["panels"]


def promtool(*arguments: str) -> None:
    program = shutil.which("promtool")
    if program is None:
        reason = "needs promtool: apt-get install prometheus"
        if os.environ.get("GOSSIPGROUPS_PROMTOOL") == "required":
            pytest.fail(reason)
        pytest.skip(reason)
    result = subprocess.run([program, *arguments], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def run_scenario(folder, series, checks, *, interval=60, rules=(ALERTS,)):
    """Assert that each `(query, minute, {labels: value})` holds. `series` has samples `interval` s apart."""
    test = {
        "interval": f"{interval}s",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [
            {
                "expr": query,
                "eval_time": f"{minute}m",
                "exp_samples": [{"labels": labels, "value": value} for labels, value in samples.items()],
            }
            for query, minute, samples in checks
        ],
    }
    document = {"rule_files": list(map(str, rules)), "evaluation_interval": f"{max(interval, 30)}s"}
    (folder / "test.json").write_text(json.dumps(document | {"tests": [test]}))  # JSON is valid YAML
    promtool("test", "rules", str(folder / "test.json"))


def as_workers(series):
    """Return the series that the same nodes would have as workers behind one port."""
    return {
        name.replace('instance="', 'instance="shared", worker="'): values for name, values in series.items()
    }


def expressions(panels=PANELS) -> list[str]:
    """Return the panels' PromQL queries with Grafana variables substituted."""
    queries = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    return [re.sub(r"\$__\w+", "5m", query).replace("$job", "prod") for query in queries]
