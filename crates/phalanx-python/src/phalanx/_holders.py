"""Stores the blobs of shared values in the batches whose calls use them.

Each batch needs its own chunks, but can link those of another. An executor's batches are short-lived, so it
first stores a large blob in its *anchor*, a leased batch without items.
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
from ._sharing import BUFFER_BYTES_MIN, Blob

if TYPE_CHECKING:
    from ._batches import Template

# The size of the blobs that no further call can use, at which their batch is replaced.
_GARBAGE_BYTES_MAX = 256 << 20
_STORES_MAX = 4


class Holder:
    """The blobs that one batch has."""

    def __init__(self, batch: int) -> None:
        self.batch = batch
        self._blobs: dict[bytes, tuple[weakref.ref[Blob], int]] = {}

    def missing(self, blobs: Iterable[Blob]) -> list[Blob]:
        return list({it.reference: it for it in blobs if it.reference not in self._blobs}.values())

    def is_mostly_garbage(self) -> bool:
        sizes = [(blob() is None, size) for blob, size in list(self._blobs.values())]
        garbage = sum(size for is_garbage, size in sizes if is_garbage)
        return garbage > max(_GARBAGE_BYTES_MAX, sum(size for _, size in sizes) // 2)

    def add(self, bridge: Bridge, template: Template, blobs: Iterable[Blob]) -> None:
        """Returns once the batch, which was created from `template`, has the blobs."""
        missing = self.missing(blobs)
        large = [it for it in missing if len(it.data) >= BUFFER_BYTES_MIN]
        if large and template.options.data_set is None:
            _anchors.setdefault(bridge, _Anchor()).add(bridge, template, large)
        self.store(bridge, missing)

    def store(self, bridge: Bridge, blobs: Iterable[Blob]) -> None:
        missing = self.missing(blobs)
        for start in range(0, len(missing), _STORES_MAX):
            group = missing[start : start + _STORES_MAX]
            for blob, reply in [(it, bridge.send({"Store": self.batch}, [it.data])) for it in group]:
                reply.result()
                self._blobs[blob.reference] = weakref.ref(blob), len(blob.data)


class _Anchor:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._holder: Holder | None = None

    def add(self, bridge: Bridge, template: Template, blobs: list[Blob]) -> None:
        with self._lock:
            if self._holder is not None and self._holder.is_mostly_garbage():
                self._remove(bridge)
            try:
                if self._holder is None:
                    self._holder = Holder(secrets.randbits(64))
                    _bare(template).create(bridge, self._holder.batch, is_anchor=True)
                self._holder.store(bridge, blobs)
            except ClusterError:
                # The anchor only saves uploads. The calls' own batch reports a lasting error.
                self._remove(bridge)

    def _remove(self, bridge: Bridge) -> None:
        if self._holder is not None:
            bridge.send({"Call": {"Change": [self._holder.batch, "Remove"]}})
        self._holder = None


def _bare(template: Template) -> Template:
    """Returns a template with only what the cluster needs to accept it."""
    options = type(template.options)(needs=template.options.needs, selector=template.options.selector)
    return dataclasses.replace(template, options=options, function=None, blobs=())


_anchors: weakref.WeakKeyDictionary[Bridge, _Anchor] = weakref.WeakKeyDictionary()
