"""Interprets the errors that workers send only as text."""

from __future__ import annotations

import re

from ._errors import PythonVersionError


def refusal_error(message: str) -> PythonVersionError | None:
    """Returns the exception for a worker's refusal of a batch, if the version of Python is the reason."""
    if found := re.search(r"runs Python (\S+), but the client runs Python ([\d.]*\d)", message):
        return PythonVersionError(
            f"{message}. Pickled functions work only in the same minor version: use Python {found[1]} here, "
            f"or give the workers Python {found[2]} with drivers.python.uv or drivers.python.interpreter"
        )
    return None
