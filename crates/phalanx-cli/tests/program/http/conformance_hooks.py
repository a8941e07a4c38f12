"""The schemathesis hooks of `conformance.py`."""

import importlib
from typing import Any


def filter_case(_context: Any, case: Any) -> bool:
    """Rejects a negative case that gives a single value for a query parameter that is a list.

    The fuzzer expects the server to refuse such a case. But a single value has the same encoding as a list
    with one element: `node=true` is the valid list `["true"]`, which the server must accept.
    """
    if not case.meta.generation.mode.is_negative:
        return True

    parameters = case.operation.definition.raw["parameters"]
    lists = [parameter["name"] for parameter in parameters if parameter["schema"].get("type") == "array"]
    query = case.query or {}
    return not any(isinstance(query.get(name), str | bool | int | float) for name in lists)


# The module exists only in the virtual environment of the test.
importlib.import_module("schemathesis").hook(filter_case)
