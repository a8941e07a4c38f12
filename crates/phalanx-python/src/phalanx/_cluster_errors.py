"""The errors of requests to a cluster, as opposed to those of the calls that it runs."""

from __future__ import annotations

from concurrent.futures import BrokenExecutor

from ._errors import PhalanxError


class ClusterError(PhalanxError):
    """A request to the cluster failed."""


class InvalidRequestError(ClusterError, ValueError):
    """A request is malformed, or exceeds a limit."""


class NotFoundError(ClusterError):
    """The batch, job, node or object does not exist."""


class UnreachableError(ClusterError):
    """No control node, or no quorum, is reachable. A change may have taken effect."""


class PermissionDeniedError(ClusterError):
    """The login lacks a permission."""


class UnschedulableError(ClusterError):
    """No worker of the cluster could ever run the calls."""


class BrokenExecutorError(ClusterError, BrokenExecutor):
    """The process that connects an executor to its cluster has ended, or its initializer has failed."""


def exit_error(code: int, message: str) -> ClusterError:
    """Returns the error for an exit code of the `phalanx` program."""
    classes = {2: InvalidRequestError, 3: NotFoundError, 4: UnreachableError, 5: PermissionDeniedError}
    return classes.get(code, ClusterError)(message)
