"""Decides which packages an executor's workers need, and in which versions."""

from __future__ import annotations

import contextlib
import json
import logging
import os
import re
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal
from urllib.parse import unquote, urlsplit

from . import _imports, _packages, _wheels
from ._program import StrPath, find_program

Declaration = StrPath | Sequence[StrPath] | Literal[False] | None

_REQUIREMENT = re.compile(r"(?P<name>\w[\w.-]*) *(\[(?P<extras>.*?)\])? *(==(?P<version>[\w.+!]+)(?![^ ;]))?")
# This also matches a malformed PEP 723 block, which then causes a warning.
_SCRIPT_BLOCK = re.compile(rb"(?i)(^|[\r\n])[ \t\xef\xbb\xbf]*#[ \t]*///[ \t]*script\b")
_EXTRA = re.compile(r"""extra *== *['"](.*?)['"]""")

_logger = logging.getLogger("phalanx")


def _read(directory: str, name: str) -> str:
    with contextlib.suppress(OSError):
        return Path(directory, name).read_text("utf-8", "replace")
    return ""


def _default_source() -> Path | None:
    script = _imports.script()
    if script and _SCRIPT_BLOCK.search(_imports.script_source()):
        if script.suffix.lower() == ".py":
            return script
        _logger.warning("phalanx: the PEP 723 block of %s is ignored: add .py to the file's name", script)
    locks = (directory / "uv.lock" for directory in (script or Path("script")).absolute().parents)
    return next(filter(os.path.isfile, locks), None)


@dataclass(frozen=True)
class ImportedPackages:
    """The packages that workers get because the caller's code imports them."""

    pins: Mapping[str, str] = field(default_factory=dict)
    """The requirement of each package."""
    by_module: Mapping[str, frozenset[str]] = field(default_factory=dict)
    """The packages that a top-level module can use, including the optional ones."""
    installed_names: tuple[str, ...] = ()
    """The names of their metadata directories, without the suffix."""

    def reachable(self, modules: Iterable[str] | None) -> list[str]:
        """Returns the requirements that can affect code which imports `modules`, or any module."""
        if modules is None:
            return sorted(self.pins.values())
        tops = {it.partition(".")[0] for it in modules}
        return sorted({self.pins[name] for it in tops for name in self.by_module.get(it, ())})


class Environment:
    """The requirements that the caller has declared, or else those that follow from its imports."""

    def __init__(self, declaration: Declaration = False, wheels: bool | StrPath = False) -> None:
        self.is_enabled = declaration is not False
        self._is_strict = declaration is not None
        self._is_declared = False
        self._repacks = wheels is True
        self._wheels = [] if isinstance(wheels, bool) else _wheels.in_directory(Path(wheels))
        self._installed = _packages.installed() if self.is_enabled else {}
        # The lines that uv has pinned, and the markers under which each installed package is needed.
        self._lines: list[str] = []
        self._markers: dict[str, set[frozenset[str]]] = {}
        self._extras: dict[tuple[str, frozenset[str]], set[str]] = {}
        self._modules: set[str] = set()
        self._providers: dict[str, list[str]] = {}
        if declaration is None:
            self._declare_default()
        elif isinstance(declaration, str | os.PathLike):
            self._declare([declaration])
        elif isinstance(declaration, Sequence):
            self._declare(declaration)
        elif declaration is not False:
            raise TypeError(
                f"environment must be a file, a list of requirements, None or False, not {declaration!r}; "
                "for environment variables, use options(env=...)"
            )
        elif wheels:
            raise ValueError("wheels need an environment: remove environment=False")

    def _declare_default(self) -> None:
        try:
            if source := _default_source():
                self._declare([source])
        except ValueError as error:
            _logger.warning("phalanx: workers get the imported packages, not those of %s: %s", source, error)
        for name, version in self._versions()[0].items():
            if version and (own := self._version(name)) not in ("", version):
                _logger.warning(
                    "phalanx: %s needs %s %s, but this process has %s", source, name, version, own
                )
                break

    def _declare(self, sources: Sequence[StrPath]) -> None:
        flags = [f"--python={sys.executable}", *["--wheels"] * bool(self._wheels)]
        command = [find_program(), "batch", "pin", *flags, "--", *sources]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        if done.returncode:
            reason = re.sub(r"(?m)^phalanx: ", "", done.stderr.strip())
            raise ValueError(f"cannot pin the environment: {reason}")
        self._is_declared, self._lines = True, done.stdout.splitlines()
        if self._lines[:1] == ["# installed"]:
            self._lines = [line for line in self._lines[1:] if not self._require(line, frozenset())]

    def _version(self, name: str) -> str:
        return self._installed.get(name, ("", ""))[0]

    def _origin(self, name: str) -> Any:
        """Returns the URL from which a package was installed, if any. Conda records that of its own build."""
        directory = self._installed[name][1]
        is_conda = _read(directory, "INSTALLER").strip() == "conda"
        with contextlib.suppress(ValueError):
            return {} if is_conda else json.loads(_read(directory, "direct_url.json"))
        return {}

    def _require(self, requirement: str, markers: frozenset[str]) -> bool:
        """Adds an installed package with its dependencies, and returns whether it is installed."""
        found, marker = _REQUIREMENT.match(requirement), requirement.partition(";")[2].strip()
        if not found or (name := _packages.normalized(found["name"])) not in self._installed:
            return False
        if marker and not _EXTRA.fullmatch(marker):
            markers |= {_EXTRA.sub("python_version >= '3'", marker)}
        extras = {"", *(_packages.normalized(it.strip()) for it in (found["extras"] or "").split(","))}
        known = self._markers.setdefault(name, set())
        if name == "phalanx" or any(it <= markers and extras <= self._extras[name, it] for it in known):
            return True
        known.add(markers)
        self._extras.setdefault((name, markers), set()).update(extras)
        for line in re.findall(r"(?m)^Requires-Dist: *(.*)", self._metadata(name)):
            # A library behaves differently with an optional dependency, as pandas does with pyarrow.
            is_loaded = (
                not self._is_declared and re.split(r"[^\w-]", line)[0].replace("-", "_") in sys.modules
            )
            if is_loaded or extras.intersection(map(_packages.normalized, _EXTRA.findall(line) or [""])):
                self._require(line, markers)
        return True

    def providers(self, module: str, roots: list[Path]) -> list[str]:
        """Returns the packages that have installed a top-level module."""
        self._installed = _packages.installed()
        parents = {str(root.parent) for root in roots}

        def provides(directory: str) -> bool:
            files = "\n" + (_read(directory, "RECORD") or _read(directory, "top_level.txt"))
            return any(f"\n{module}{end}" in files for end in "/.\n")

        beside = {name: it for name, (_, it) in self._installed.items() if os.path.dirname(it) in parents}
        if (name := _packages.normalized(module)) in beside:
            return [name]
        return [name for name, directory in beside.items() if provides(directory)]

    def add(self, module: str, providers: list[str]) -> None:
        """Notes that the caller's code imports a module that is not uploaded."""
        # Interpreters restart after any change, so a dependency that shows up in a later pickle makes none.
        if not providers or not self._markers.keys() >= set(providers) or module in _imports.in_main():
            self._modules.add(module)
        self._providers[module] = providers
        for name in [] if self._is_declared else providers:
            self._require(name, frozenset())

    def editable_metadata(self, root: Path) -> dict[str, Path]:
        """Returns the metadata of the editable projects that contain `root`, by its path on a worker."""
        files: dict[str, Path] = {}
        for name, (_, directory) in self._installed.items():
            origin = self._origin(name)
            project = unquote(urlsplit(origin.get("url", "")).path)
            if origin.get("dir_info", {}).get("editable") and root.resolve().is_relative_to(project):
                paths = (Path(directory, it) for it in ("METADATA", "entry_points.txt"))
                files |= {f"{it.parent.name}/{it.name}": it for it in paths if it.is_file()}
        return files

    def imported_packages(self) -> ImportedPackages:
        """Returns no packages if they were declared, or come from a directory of wheels."""
        if self._is_declared or self._wheels:
            return ImportedPackages()
        pins = {name: self._pin(name) for name in self._pinned()}

        def usable(providers: list[str]) -> frozenset[str]:
            names = [it for it in providers if it in pins]
            for name in names:
                lines = re.findall(r"(?m)^Requires-Dist: *([\w.-]+)", self._metadata(name))
                names += sorted({*map(_packages.normalized, lines)}.intersection(pins) - {*names})
            return frozenset(names)

        by_module = {module: usable(it) for module, it in self._providers.items()}
        installed_names = tuple(Path(self._installed[it][1]).stem.lower() for it in pins)
        return ImportedPackages(pins, by_module, installed_names)

    def declared(self) -> bytes:
        """Returns the requirements, of which all can affect any call."""
        return bytes(self.uploads().get("requirements.txt", b""))

    def _metadata(self, name: str) -> str:
        return _read(self._installed[name][1], "METADATA")

    def _contents(self) -> dict[str, str]:
        """Hashes the packages that come from local files, which can change without a new version."""
        if self._repacks or self._wheels:
            return {}
        local = (it for it in self._pinned() if self._origin(it).get("url", "").startswith("file:"))
        return {name: _packages.code_digest(self._installed[name][1]) for name in local}

    def _pinned(self) -> list[str]:
        """Returns the installed packages that workers need. Editable ones are the caller's own modules."""
        names = sorted(self._markers.keys() & self._installed.keys() - {"phalanx"})
        return [name for name in names if not self._origin(name).get("dir_info", {}).get("editable")]

    def _pin(self, name: str) -> str:
        line, markers = f"{name}=={self._version(name)}", self._markers[name]
        # An index may have an unrelated package of this name.
        if not (self._repacks or self._wheels) and (origin := self._origin(name)):
            url, vcs, below = origin["url"], origin.get("vcs_info"), origin.get("subdirectory")
            url = f"{vcs['vcs']}+{url}@{vcs['commit_id']}" if vcs else url
            line = f"{name} @ {url}" + (f"#subdirectory={below}" if below else "")
        condition = " or ".join(sorted(" and ".join(f"({it})" for it in sorted(each)) for each in markers))
        return f"{line} ; {condition}" if all(markers) else line

    def _versions(self) -> tuple[dict[str, str], bool]:
        """Returns the versions that a worker can check, and whether they cover all requirements."""
        versions, is_complete = {name: self._version(name) for name in self._pinned()}, True
        for line in self._lines:
            found = _REQUIREMENT.match(line)
            is_complete &= bool(found and found["version"]) and ";" not in line
            if found:
                name, version = _packages.normalized(found["name"]), found["version"] or ""
                if ";" not in line or found["version"] == self._version(name):
                    versions[name] = version
        return versions, is_complete

    def check_arguments(self) -> tuple[dict[str, str], dict[str, str], list[str], bool, bool]:
        """Returns the arguments of `_packages.check`."""
        versions, is_complete = self._versions()
        return versions, self._contents(), sorted(self._modules), is_complete, self._is_strict

    def uploads(self) -> dict[str, Any]:
        """Returns the files from which a worker builds the environment."""
        lines, wheels = [*self._lines, *map(self._pin, self._pinned())], self._wheels
        if self._repacks:
            versions = self._versions()[0]
            for name, version in versions.items():
                if name not in self._installed or version not in ("", self._version(name)):
                    raise ValueError(
                        f"wheels=True sends installed packages, and this process lacks {name} {version}: "
                        "install it, or pass a directory of wheels"
                    )
            lines = [f"{name}=={self._version(name)}" for name in versions]
            wheels = [_wheels.repack(Path(self._installed[name][1])) for name in versions]
        # A worker builds a new environment whenever these lines change.
        lines += [f"# {name} {digest}" for name, digest in self._contents().items()]
        if wheels:
            # A worker reads the requirements from `in/`.
            lines += ["--no-index", "--find-links ../wheels", *(f"# {it.name} {it.digest}" for it in wheels)]
        files = {f"wheels/{wheel.name}": wheel.content for wheel in wheels}
        return {"requirements.txt": "\n".join(lines).encode(), **files} if self.is_enabled else {}
