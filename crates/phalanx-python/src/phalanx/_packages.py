"""Lists an interpreter's installed packages, and on a worker compares them with the client's."""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import sys

# The exit code with which the agent builds the environment, or else leaves the calls to other workers.
_OTHER_PACKAGES = 78
_DIFFERENCES_MAX = 5

client_modules: set[str] = set()
"""On a worker: the top-level modules that the client's code imports, and that the client has."""


def normalized(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def installed() -> dict[str, tuple[str, str]]:
    """Returns each package's version and metadata directory, much faster than `importlib.metadata` does."""
    found: dict[str, tuple[str, str]] = {}
    for directory in map(os.path.abspath, sys.path):
        with contextlib.suppress(OSError):
            for entry in sorted(os.listdir(directory)):
                if parts := re.fullmatch(r"([^-]+)-(\d[^-]*).*\.(dist|egg)-info", entry):
                    found.setdefault(normalized(parts[1]), (parts[2], os.path.join(directory, entry)))
    return found


def code_digest(directory: str) -> str:
    """Hashes the Python files of the installed package whose metadata is in `directory`."""
    digest, site = hashlib.sha256(), os.path.dirname(directory)
    with contextlib.suppress(OSError), open(f"{directory}/RECORD", encoding="utf-8") as record:
        for name in sorted(re.findall(r'(?m)^"?([^.].*?\.py)"?,', record.read())):
            with open(f"{site}/{name}", "rb") as file:
                digest.update(name.encode() + hashlib.sha256(file.read()).digest())
    return digest.hexdigest()[:16]


def check(
    versions: dict[str, str], contents: dict[str, str], modules: list[str], is_complete: bool, is_strict: bool
) -> None:
    """Exits or warns unless this interpreter has the client's packages.

    An empty version matches any. `contents` has the code digests of the packages from local files.
    `is_complete` says whether `versions` covers all requirements.
    """
    client_modules.update(modules)
    source = os.environ.pop("PHALANX_PACKAGES", None)
    found = installed() if contents else {}
    for name in contents.keys() & found.keys():
        if found[name][0] == versions.get(name) and code_digest(found[name][1]) != contents[name]:
            text = f"the worker has other code than the client in {name} {versions[name]}"
            print(f"{text}: reinstall it on one of them, or pass wheels=True", file=sys.stderr)
            sys.exit(_OTHER_PACKAGES)
    if source == "built":
        return
    # The archive has the client's own copy.
    versions.pop("cloudpickle", None)
    own = {name: version for name, (version, _) in installed().items()} if versions else {}
    missing = [f"no {name}" for name in versions if name not in own]
    others = [
        f"{name} {own[name]} instead of {version}"
        for name, version in versions.items()
        if version and own.get(name, version) != version
    ]
    if source == "replaceable" and (missing or others or not is_complete):
        sys.exit(_OTHER_PACKAGES)
    # Only the client's own part of a script may need a missing package.
    if differences := (missing + others if is_strict else others)[:_DIFFERENCES_MAX]:
        text = f"has {', '.join(differences)}: install the same packages there, or set drivers.python.uv"
        print("the worker" if is_strict else "phalanx: warning: {worker}", text, file=sys.stderr)
        if is_strict:
            sys.exit(_OTHER_PACKAGES)
