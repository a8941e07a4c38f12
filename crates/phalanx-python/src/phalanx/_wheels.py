"""The wheels that an executor sends to workers without a package index."""

from __future__ import annotations

import csv
import hashlib
import mmap
import os
import re
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

# The metadata that an installer writes.
_GENERATED = ("RECORD", "INSTALLER", "REQUESTED", "direct_url.json", "uv_cache.json", "uv_build.json")


class Wheel(NamedTuple):
    name: str
    digest: str
    content: memoryview


def in_directory(directory: Path) -> list[Wheel]:
    # A mapping would crash this process if the user rebuilt a wheel in place.
    contents = {path.name: memoryview(path.read_bytes()) for path in sorted(directory.glob("*.whl"))}
    if not contents:
        raise ValueError(f"{directory} has no .whl files: fill it with `pip download --dest {directory}`")
    return [Wheel(name, hashlib.sha256(content).hexdigest(), content) for name, content in contents.items()]


def repack(info: Path) -> Wheel:
    """Returns a wheel of the installed package whose metadata is in `info`. The user's cache keeps it."""
    try:
        tags = re.findall(r"(?m)^Tag: *(\S+)-(\S+)-(\S+)", (info / "WHEEL").read_text())
        tag = "-".join(".".join(sorted(set(part))) for part in zip(*tags, strict=True))
        record = (info / "RECORD").read_text("utf-8")
        digest = hashlib.sha256(record.encode()).hexdigest()
        path = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "phalanx/wheels", digest)
        if not path.exists():
            _write(path, info, record)
        with path.open("rb") as file:
            content = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
    except OSError as error:
        raise ValueError(
            f"cannot make a wheel of {info.stem}: {error}; pass a directory of wheels"
        ) from error
    return Wheel(f"{info.stem}-{tag}.whl", digest, content)


def _write(path: Path, info: Path, record: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_suffix(f".{os.urandom(8).hex()}")
    try:
        with zipfile.ZipFile(temporary, "w") as wheel:
            for name, file in dict(_files(info, record)).items():
                entry, content = zipfile.ZipInfo(name), file.read_bytes()
                entry.external_attr = file.stat().st_mode << 16
                if ".data/scripts/" in name:
                    content = re.sub(rb"\A#!.*python.*", b"#!python", content)
                wheel.writestr(entry, content, zipfile.ZIP_DEFLATED, compresslevel=1)
            names = [*wheel.namelist(), f"{info.name}/RECORD"]
            wheel.writestr(zipfile.ZipInfo(names[-1]), "".join(f'"{name}",,\n' for name in names))
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)


def _files(info: Path, record: str) -> Iterator[tuple[str, Path]]:
    """Yields the name in the wheel and the path of each file that the installer has not generated."""
    entry_points = "".join(path.read_text("utf-8") for path in info.glob("entry_points.txt"))
    scripts = {f"bin/{name}" for name in re.findall(r"(?m)^(\S+?) *=", entry_points)}
    for name, *_ in filter(None, csv.reader(record.splitlines())):
        path, rest = info.parent / name, re.sub(r"^(\.\./)+", "", name)
        if "__pycache__" in name or rest in scripts or (path.parent == info and path.name in _GENERATED):
            continue
        if rest != name:
            name = f"{info.stem}.data/" + (
                f"scripts/{rest[4:]}" if rest.startswith("bin/") else f"data/{rest}"
            )
        yield name, path
