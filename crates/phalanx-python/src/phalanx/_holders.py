"""Stores the blobs of shared values and input files in the batches whose calls use them.

Each batch needs its own chunks, but can link those of another. An executor's batches are short-lived, so it
first stores a large blob in its *anchor*, a leased batch without items. The anchor of cached calls with files
stays until its lease expires, so that a later run need not send them again.
"""

from __future__ import annotations

import dataclasses
import secrets
import threading
import weakref
from collections.abc import Iterable
from typing import TYPE_CHECKING

from ._bridge import Bridge
from ._cluster_errors import ClusterError
from ._sharing import BUFFER_BYTES_MIN, Blob, FileBlob, MemoryBlob

if TYPE_CHECKING:
    from ._batches import Template

# The size of the blobs that no further call can use, at which their batch is replaced.
_GARBAGE_BYTES_MAX = 256 << 20
_STORES_MAX = 4
_FILES_PER_REQUEST = 4096


class Holder:
    """The blobs that one batch has."""

    def __init__(self, batch: int) -> None:
        self.batch = batch
        self._blobs: dict[bytes, tuple[weakref.ref[Blob], int]] = {}

    def missing(self, blobs: Iterable[Blob]) -> list[Blob]:
        return list({it.reference: it for it in blobs if it.reference not in self._blobs}.values())

    def live_blobs(self) -> list[Blob]:
        return [blob for reference, _ in list(self._blobs.values()) if (blob := reference())]

    def is_mostly_garbage(self) -> bool:
        sizes = [(blob() is None, size) for blob, size in list(self._blobs.values())]
        garbage = sum(size for is_garbage, size in sizes if is_garbage)
        return garbage > max(_GARBAGE_BYTES_MAX, sum(size for _, size in sizes) // 2)

    def add(self, bridge: Bridge, template: Template, blobs: Iterable[Blob]) -> None:
        """Returns once the batch, which was created from `template`, has the blobs."""
        missing = self.missing(blobs)
        large = [it for it in missing if it.size >= BUFFER_BYTES_MIN]
        if large and template.options.data_set is None:
            _anchors.setdefault(bridge, _Anchor()).add(bridge, template, large)
        self.store(bridge, missing)

    def store(self, bridge: Bridge, blobs: Iterable[Blob]) -> None:
        missing = self.missing(blobs)

        values = [it for it in missing if isinstance(it, MemoryBlob)]
        for start in range(0, len(values), _STORES_MAX):
            group = values[start : start + _STORES_MAX]
            for reply in [bridge.send({"Store": self.batch}, [it.data]) for it in group]:
                reply.result()
            self._remember(group)

        files = [it for it in missing if isinstance(it, FileBlob)]
        for start in range(0, len(files), _FILES_PER_REQUEST):
            page = files[start : start + _FILES_PER_REQUEST]
            rows = [([*it.path], {"Stored": {"len": it.size, "hash": [*it.reference[8:]]}}) for it in page]
            bridge.send({"StoreInputs": [self.batch, rows]}).result()
            self._remember(page)

    def _remember(self, blobs: Iterable[Blob]) -> None:
        self._blobs.update({it.reference: (weakref.ref(it), it.size) for it in blobs})


class _Anchor:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._holder: Holder | None = None

    def add(self, bridge: Bridge, template: Template, blobs: list[Blob]) -> None:
        with self._lock:
            outdated = None
            if self._holder is not None and self._holder.is_mostly_garbage():
                outdated, self._holder = self._holder, None
                blobs = blobs + outdated.live_blobs()

            try:
                if self._holder is None:
                    self._holder = Holder(secrets.randbits(64))
                    _bare(template).create(bridge, self._holder.batch, is_anchor=True)
                self._holder.store(bridge, blobs)
                if template.options.is_cached and any(isinstance(it, FileBlob) for it in blobs):
                    bridge.send({"KeepAnchor": self._holder.batch}).result()
            except ClusterError:
                # The anchor only saves uploads. The calls' own batch reports a lasting error.
                _remove(bridge, self._holder)
                self._holder = None
            finally:
                _remove(bridge, outdated)


def _remove(bridge: Bridge, holder: Holder | None) -> None:
    if holder is not None:
        bridge.send({"Call": {"Change": [holder.batch, "Remove"]}})


def _bare(template: Template) -> Template:
    """Returns a template with only what the cluster needs to accept it."""
    options = type(template.options)(needs=template.options.needs, selector=template.options.selector)
    return dataclasses.replace(template, options=options, function=None, blobs=())


_anchors: weakref.WeakKeyDictionary[Bridge, _Anchor] = weakref.WeakKeyDictionary()
