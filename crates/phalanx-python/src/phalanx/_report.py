"""A worker's report on the files that an item has used."""

from __future__ import annotations

import json
import struct
from dataclasses import dataclass, field, fields

from . import _wire


def _is_name(name: object) -> bool:
    return type(name) is str and "\0" not in name and ".." not in name.split("/") and not name.startswith("/")


@dataclass
class Report:
    """All fields but `reads` have names below the item's outputs."""

    reads: list[tuple[str, str, str | None]] = field(default_factory=list)
    """The kind, the path and the version of each file or directory that a cached item may have read."""
    digests: dict[str, str] = field(default_factory=dict)
    """The hash of each file that is both missing and written, if the item is cached."""
    written: list[str] = field(default_factory=list)
    kept: list[str] = field(default_factory=list)
    """The earlier files that the call has left alone."""
    deleted: list[str] = field(default_factory=list)
    """The earlier files and directories that are gone. A directory follows its contents."""
    needed: list[str] = field(default_factory=list)
    """The placeholders whose content the call has used."""
    missing: list[str] = field(default_factory=list)
    """The files that the call may have looked for, but that did not exist."""
    listed: list[str] = field(default_factory=list)
    """The paths whose files the call has listed or removed."""
    entered: list[str] = field(default_factory=list)
    """The directories in which an extension module or another program has created files."""

    @classmethod
    def of(cls, output: _wire.Buffer) -> Report:
        """Reads the trailer of a result. The worker is not trusted, so an invalid report counts as empty."""
        try:
            found = json.loads(_wire.trailer(output) or b"{}")
            names = {it.name: [*filter(_is_name, found.get(it.name, ()))] for it in fields(cls)[2:]}
            reads = [(str(kind), str(path), it) for kind, path, it in found.get("reads", ())]
            return cls(reads, dict(found.get("digests", ())), **names)
        except (struct.error, AttributeError, TypeError, ValueError, RecursionError):
            return cls()
