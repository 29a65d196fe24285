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

# python_from_conda VERSION: prints the path of conda-forge's build, or else that of the installed Python.
# It has profile-guided optimisation, which saves a fifth of the time that pyenv's takes.
installed=$(command -v python3)
python_from_conda() {
    if command -v micromamba >/dev/null && micromamba create -qy -p "$scratch/$1" -c conda-forge "python=$1" >&2; then
        echo "$scratch/$1/bin/python"
    else
        echo "$installed"
    fi
}

# Activates a new virtual environment that has tox.
install_tox() {
    "$(python_from_conda 3.11)" -m venv "$scratch/venv"
    # Other versions of Python, if pyenv has installed some. The environment comes first in the path, for `python`.
    local versions
    for versions in "${PYENV_ROOT:-$HOME/.pyenv}"/versions/3.1[2-9]*/bin; do
        PATH="$versions:$PATH"
    done
    # shellcheck source=/dev/null
    source "$scratch/venv/bin/activate"
    # With uv, the environments take a fraction of pip's CPU time.
    python -m pip install tox tox-uv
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
