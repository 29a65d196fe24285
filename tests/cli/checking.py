"""Runs `gossipgroups check`, and parses its findings."""

import json

from tests.support.commands import invoke


def check(*arguments: str) -> dict[str, list[str]]:
    """Run `check` and return the causes by level, with all messages under "text"."""
    result = invoke("check", *arguments, "--json")
    assert result.stdout, (result.stderr, result.exception)
    report = json.loads(result.stdout)
    found: dict[str, list[str]] = {"wrong": [], "note": [], "ok": [], "text": []}
    for finding in report["findings"]:
        found[finding["level"]].append(finding["cause"])
        found["text"].append(finding["text"])
    assert report["ok"] == (not found["wrong"])
    assert result.exit_code == (not report["ok"]), result.output
    return found
