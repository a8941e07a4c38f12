"""Keeps wheels in the cluster, so that later batches link to them instead of sending them."""

from __future__ import annotations

import hashlib
import os
import secrets
from contextlib import suppress

from ._batches import Options, Template
from ._bridge import Bridge
from ._cluster_errors import ClusterError, NotFoundError
from ._runtime import Archive


def keep_wheels(bridge: Bridge, archive: Archive) -> None:
    """Creates a finished batch without items that has the wheels, unless it exists."""
    # Only a user's own batches are searched for links, but all users share the names.
    key = os.fsencode(os.path.expanduser("~")) + bytes(archive.uploads["requirements.txt"])
    name, batch = f"python-wheels-{hashlib.sha256(key).hexdigest()[:16]}", secrets.randbits(64)
    holder = Archive()
    holder.uploads = archive.uploads
    # The batch of the calls reports the same errors, and works without this one.
    with suppress(ClusterError):
        try:
            bridge.call({"Find": name})
        except NotFoundError:
            Template(Options(), holder).create(bridge, batch, name)
            bridge.call({"Change": [batch, {"Start": {"is_open": False}}]})
