"""The systemd unit and the Kubernetes manifest in the deployment guide."""

import re
from pathlib import Path

import pytest

from gossipgroups.discovery.url import parse_url


def section(title):
    guide = (Path(__file__).parents[2] / "docs/deployment.md").read_text(encoding="utf-8")
    return guide.split(f"\n## {title}\n")[1].split("\n## ")[0]


@pytest.mark.parametrize("title", ["systemd", "Kubernetes"])
def test_client_url_matches_seed_options(title):
    text = section(title)
    url = parse_url(re.search(r"gossip://[^`]+", text)[0])
    assert ",".join(url.seeds) in re.findall(r"--seeds[= ](\S+)", text)
    assert url.cluster in re.findall(r"--cluster[= ](\S+)", text)
    assert url.keys in re.findall(r"--keys[= ](\S+)", text)


def test_kubernetes_secret_is_readable_without_root():
    text = section("Kubernetes")
    assert int(re.search(r"defaultMode: (\d+)", text)[1], 8) & 0o040
    assert re.search(r"fsGroup: \d+", text)


def test_unit_finds_its_credential_before_systemd_251():
    text = section("systemd")
    credential = re.search(r"LoadCredential=(\w+):", text)[1]
    assert re.search(r"ExecStart=.*--keys (\S+)", text)[1] == "${CREDENTIALS_DIRECTORY}/" + credential
