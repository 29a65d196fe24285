"""Names the command that installs a missing package, instead of a traceback."""

import sys
from importlib.util import find_spec
from types import TracebackType

REQUIREMENTS = {
    **dict.fromkeys(
        ("cronsim", "cryptography", "msgpack", "trio", "click", "matplotlib", "rich"), "-e '.[sims]'"
    ),
    "hypothesis": "-e '.[sims,testing]'",
    **dict.fromkeys(("httpx2", "uvicorn"), "-e '.[calling,sims]'"),
    "tooz": "-e '.[sims,tooz]'",
    **dict.fromkeys(("prometheus_client", "starlette"), "-e '.[sims,web]'"),
    "apscheduler": "'apscheduler~=3.11'",
    "atheris": "atheris",
    "kinship": "kinship",
    "redis": "redis",
}
"""The arguments of `pip install` for each package that a script can lack."""


def _advice(package: str) -> str:
    return (
        f"Error: cannot run this script without {package}; in the checkout, install it with: "
        f"python -m pip install {REQUIREMENTS[package]}"
    )


def require(package: str) -> None:
    """Exit unless a package is installed. Use this if it is imported late, or only by child processes."""
    if find_spec(package) is None:
        sys.exit(_advice(package))


def explain_missing_packages() -> None:
    """Replace the traceback of a failed import with the advice, if the package is a known requirement."""
    previous = sys.excepthook

    def explain(kind: type[BaseException], error: BaseException, traceback: TracebackType | None) -> None:
        package = (error.name or "").partition(".")[0] if isinstance(error, ModuleNotFoundError) else ""
        if package in REQUIREMENTS:
            print(_advice(package), file=sys.stderr)
        else:
            previous(kind, error, traceback)

    sys.excepthook = explain
