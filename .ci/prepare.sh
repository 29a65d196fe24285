# shellcheck shell=bash
# What .ci/run and .ci/gate need from the machine. Both set `scratch` to a temporary folder first.
: "${scratch:?}"

# Tests that lack a prerequisite fail, instead of being skipped.
export GOSSIPGROUPS_BROWSER=required
export GOSSIPGROUPS_NETWORKS=required
export GOSSIPGROUPS_PROMTOOL=required
export GOSSIPGROUPS_RELEASED=required
export TOX_WORK_DIR="$scratch/tox"
export UV_PYTHON_DOWNLOADS=never
# Otherwise every test process compiles every module again.
unset PYTHONDONTWRITEBYTECODE

install_packages() {
    apt-get update -q && apt-get install -qy --no-install-recommends "$@"
}

# unpack_package NAME: puts a package's programs into the path. Installing it would start a server.
unpack_package() {
    apt-get update -q
    (cd "$scratch" && apt-get download "$1" && dpkg -x "$1"_*.deb "$1")
    PATH="$PATH:$scratch/$1/usr/bin:$scratch/$1/usr/sbin"
}

# Activates a new virtual environment that has tox.
install_tox() {
    python3 -m venv "$scratch/venv"
    # shellcheck source=/dev/null
    source "$scratch/venv/bin/activate"
    # With uv, the environments take a fraction of pip's CPU time.
    python -m pip install --constraint constraints.txt tox tox-uv
}

# Installs Chromium, the network namespace tools, faketime, Prometheus and HAProxy, if they are missing.
install_test_programs() {
    { command -v chromium && command -v chromedriver; } >/dev/null || install_packages chromium chromium-driver
    { command -v ip && command -v nft && command -v faketime; } >/dev/null || install_packages iproute2 nftables faketime
    { command -v promtool && command -v prometheus; } >/dev/null || unpack_package prometheus
    if ! command -v haproxy >/dev/null; then
        unpack_package haproxy
        # Its shared libraries.
        apt-get satisfy -qy --no-install-recommends "$(dpkg-deb --field "$scratch"/haproxy_*.deb Depends)"
    fi
}
