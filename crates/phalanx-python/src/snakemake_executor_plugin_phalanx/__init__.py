"""The executor behind `snakemake --executor phalanx`, which runs each job with `phalanx submit`."""

# Snakemake is optional, and its executor interface has no types.
# mypy: disable-error-code="import-not-found,import-untyped", allow-subclassing-any

# Snakemake reads the annotations of the settings, so they must not be postponed.
import asyncio
import itertools
import math
import os
import re
import shlex
import threading
import time
import uuid
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, fields
from pathlib import Path

from snakemake_interface_common.exceptions import WorkflowError
from snakemake_interface_executor_plugins.executors.base import SubmittedJobInfo
from snakemake_interface_executor_plugins.executors.remote import RemoteExecutor
from snakemake_interface_executor_plugins.jobs import JobExecutorInterface
from snakemake_interface_executor_plugins.logging import LoggerExecutorInterface
from snakemake_interface_executor_plugins.settings import CommonSettings, ExecutorSettingsBase
from snakemake_interface_executor_plugins.workflow import WorkflowExecutorInterface
from snakemake_interface_storage_plugins.registry import StoragePluginRegistry

from phalanx import ClusterError, InvalidRequestError, NotFoundError, PermissionDeniedError, UnreachableError

from ._cli import Batch, Cli, is_finished

__all__ = ["Executor", "ExecutorSettings", "common_settings"]

# The seconds between polls after a job was submitted or has ended. The interval then grows.
POLL_INTERVAL_MIN = 0.5

# The seconds for which a cancelled job may still write its outputs. Workers send SIGKILL after ten.
STOP_TIME = 12

# Runs `-m MODULE` so that SIGTERM ends it. A job's Snakemake would otherwise wait for its rule, and if the
# interrupted rule exits with 0, mark the partial output as complete, or upload it.
LAUNCHER = (
    "import os, runpy, signal, sys; install = signal.signal; "
    "signal.signal = lambda n, handler: install(n, signal.SIG_DFL if n == signal.SIGTERM else handler); "
    "sys.path[0] = sys.path[0] or os.getcwd(); del sys.argv[:2]; "
    "runpy.run_module(sys.argv[0], run_name=__name__, alter_sys=True)"
)


@dataclass
class ExecutorSettings(ExecutorSettingsBase):
    cluster: str = field(default="", metadata={"help": "Name of the cluster, if there are several."})
    options: str = field(
        default="",
        metadata={
            "help": "Further options of `phalanx submit`, as in --phalanx-options='--where fast'. "
            "A rule's resource phalanx_options replaces them."
        },
    )
    secrets: str = field(
        default="",
        metadata={"help": "Secrets that are already in the vault, as VARIABLE=NAME,VARIABLE=NAME."},
    )


common_settings = CommonSettings(
    non_local_exec=True,
    implies_no_shared_fs=False,
    job_deploy_sources=True,
    pass_envvar_declarations_to_cmd=False,
    auto_deploy_default_storage_provider=False,
)


def _resource_options(job: JobExecutorInterface) -> list[str]:
    def amount(name: str) -> float:
        value = job.resources.get(name) or 0
        try:
            return float(value)
        except ValueError:
            raise InvalidRequestError(f"the resource {name} must be a number, but is {value!r}") from None

    options = [f"--cores={job.threads}"]
    if megabytes := amount("mem_mb"):
        options.append(f"--memory={math.ceil(megabytes * 1e6 / 2**20)}MiB")
    if gpus := amount("gpu"):
        options.append(f"--gpu={gpus:g}")
    if minutes := amount("runtime"):
        options.append(f"--timeout={math.ceil(minutes * 60)}s")
    return options


def _storage_defaults() -> dict[str, str]:
    """Returns the environment variables that Snakemake passes for storage plugins that are only installed."""
    plugins = [plugin for plugin in StoragePluginRegistry().plugins.values() if plugin.settings_cls]
    return {it.get_envvar(key.name): str(key.default) for it in plugins for key in fields(it.settings_cls)}


class Executor(RemoteExecutor):
    def __init__(self, workflow: WorkflowExecutorInterface, logger: LoggerExecutorInterface) -> None:
        if workflow.remote_execution_settings.immediate_submit:
            raise WorkflowError("The phalanx executor does not support --immediate-submit.")
        if workflow.storage_settings.assume_common_workdir:
            # Jobs would unpack the sources over the originals.
            workflow.remote_execution_settings.job_deploy_sources = False
        self._settings: ExecutorSettings = workflow.executor_settings or ExecutorSettings()
        self._run_id = uuid.uuid4().hex[:12]
        self._prefix = f"snakemake-{self._run_id}-"
        self._numbers = itertools.count(1)
        self._logs = Path(".snakemake/phalanx_logs").absolute()
        self._environment: list[str] | None = None
        self._stored_secrets: list[str] = []
        # The arguments of the submissions whose outcome is unknown, by the name of their batch.
        self._unconfirmed: dict[str, list[str]] = {}
        self._unfinished: dict[str, JobExecutorInterface] = {}
        self._cancelled_at: dict[str, float] = {}
        self._notices: set[str] = set()
        self._interval = POLL_INTERVAL_MIN
        self._job_cores = 1
        self._stopping = threading.Event()
        try:
            self._cli = Cli(self._settings.cluster or None)
            self._cli.batches(self._prefix)
        except ClusterError as error:
            raise WorkflowError(f"Cannot use the Phalanx cluster: {error}") from None
        # This starts the polling thread, which needs the attributes above.
        super().__init__(workflow, logger)

    @property
    def cores(self) -> int:
        """The `--cores` of the job that is being submitted. The default, `all`, counts the machine's."""
        return self._job_cores

    def _report_error(self, info: SubmittedJobInfo, message: str, **details: object) -> None:
        # Snakemake drops the message of a group job.
        if info.job.is_group():
            self.logger.error(message)
        self.report_job_error(info, msg=f"{message}\n", **details)

    def get_python_executable(self) -> str:
        return shlex.join([super().get_python_executable(), "-c", LAUNCHER])

    def _environment_options(self) -> Iterator[str]:
        """Stores the jobs' environment variables in the vault, and yields the options that pass them."""
        given = self._settings.secrets.replace(",", " ").split()
        yield from (f"--secret={secret}" for secret in given)
        defaults = _storage_defaults()
        for variable, value in self.envvars().items():
            if any(secret.startswith(f"{variable}=") for secret in given):
                continue
            if value in ("", defaults.get(variable)):
                yield f"--env={variable}={value}"
                continue
            name = f"snakemake/{self._run_id}/{len(self._stored_secrets)}"
            self._stored_secrets.append(name)
            try:
                self._cli.run("vault put", "--raw", name, stdin=os.fsencode(value))
            except ClusterError as error:
                if isinstance(error, PermissionDeniedError | InvalidRequestError):
                    self._stored_secrets.pop()
                raise WorkflowError(
                    f"Cannot store {variable} in the vault: {error}\n"
                    f"To use a secret that an admin has stored, pass --phalanx-secrets {variable}=NAME."
                ) from None
            yield f"--secret={variable}={name}"

    def _arguments(self, name: str, job: JobExecutorInterface) -> list[str]:
        if self._environment is None:
            self._environment = list(self._environment_options())
        text = str(job.resources.get("phalanx_options", self._settings.options))
        options = [*_resource_options(job), *self._environment]
        try:
            options += shlex.split(text)
        except ValueError as error:
            raise InvalidRequestError(f"cannot parse the options {text!r}: {error}") from None
        if not self.workflow.storage_settings.assume_common_workdir:
            options.append("--scratch")
        self._job_cores = max(1, job.threads)
        return [f"--name={name}", *options, "--", "sh", "-c", self.format_job_exec(job)]

    def run_job(self, job: JobExecutorInterface) -> None:
        rule = re.sub(r"[^A-Za-z0-9_]", "_", job.name)[:64]
        name = f"{self._prefix}{next(self._numbers)}-{rule}"
        info = SubmittedJobInfo(job, external_jobid=name)
        self._unfinished[name] = job
        try:
            self._submit(name, self._arguments(name, job))
        except ClusterError as error:
            del self._unfinished[name]
            self._report_error(info, f"Cannot submit the job: {error}")
            return
        self.logger.info(f"Job {job.jobid} is the batch {name}.")
        self.report_job_submission(info)
        self._interval = POLL_INTERVAL_MIN

    def _submit(self, name: str, arguments: list[str]) -> None:
        try:
            self._cli.run("submit", *arguments)
        except UnreachableError:
            self._unconfirmed[name] = arguments

    async def check_active_jobs(self, active_jobs: list[SubmittedJobInfo]) -> AsyncIterator[SubmittedJobInfo]:
        # The base class starts the polling thread before it creates the rate limiter.
        if not active_jobs:
            return
        ended: set[str] = set()
        saved: list[str] = []
        notices: set[str] = set()
        try:
            async with self.status_rate_limiter:
                batches = self._cli.batches(self._prefix)
            for info in active_jobs:
                if not self._stopping.is_set() and self._check(info, batches, saved):
                    ended.add(info.external_jobid)
                    del self._unfinished[info.external_jobid]
                    self._interval = POLL_INTERVAL_MIN
            if not ended and not any(batch["running"] for batch in batches.values()):
                notices = {f"Jobs are waiting: {why}" for it in batches.values() for why in it["waiting"]}
        except PermissionDeniedError as error:
            raise WorkflowError(f"Cannot query the Phalanx cluster: {error}") from None
        except ClusterError as error:
            notices = {f"Cannot query the Phalanx cluster, so its jobs count as running: {error}"}
        for notice in sorted(notices - self._notices):
            self.logger.warning(notice)
        self._notices = notices
        with self._warn_on_error("remove finished batches"):
            self._cli.change("rm", saved)
        for info in active_jobs:
            if info.external_jobid not in ended:
                yield info

    def _check(self, info: SubmittedJobInfo, batches: dict[str, Batch], saved: list[str]) -> bool:
        """Reports a job and returns True if it has ended. Adds its batch to `saved` if the log is saved."""
        name = info.external_jobid
        try:
            # A list may be stale, whereas `describe` needs a quorum to report that a batch is missing.
            batch = batches.get(name) or self._cli.describe(name)
        except NotFoundError:
            return (name in self._unconfirmed or self._has_stopped(name)) and not self._resubmit(info)
        self._unconfirmed.pop(name, None)
        if not is_finished(batch):
            self._cancelled_at.pop(name, None)
            return False
        if batch["state"] == "cancelled" and not self._has_stopped(name):
            return False
        if self._save_log(name):
            saved.append(name)
        if batch["state"] == "succeeded":
            self.report_job_success(info)
        else:
            causes = [failure["cause"] for failure in batch["failures"]]
            outcome = f"failed: {causes[0]}" if causes else f"is {batch['state']}"
            self._report_error(info, f"The batch {name} {outcome}", aux_logs=[str(self._log(name))])
        return True

    def _has_stopped(self, name: str) -> bool:
        """Snakemake removes a failed job's outputs at once, and would take later ones for complete."""
        now = time.monotonic()
        return now - self._cancelled_at.setdefault(name, now) >= STOP_TIME

    def _resubmit(self, info: SubmittedJobInfo) -> bool:
        """Repeats a submission that has not arrived. Otherwise fails the job, and returns False."""
        name = info.external_jobid
        message = f"The batch {name} was removed, or the cluster has lost its state."
        if arguments := self._unconfirmed.pop(name, None):
            try:
                self._submit(name, arguments)
                return True
            except ClusterError as error:
                message = f"Cannot submit the job: {error}"
        self._report_error(info, message)
        return False

    def _log(self, name: str) -> Path:
        return self._logs / f"{name}.log"

    def _save_log(self, name: str) -> bool:
        try:
            self._cli.save_log(name, self._log(name))
        except UnreachableError:
            raise
        except (ClusterError, OSError) as error:
            self.logger.warning(f"Cannot save {self._log(name)}, so the batch is kept: {error}")
            return False
        return True

    async def sleep(self) -> None:
        limit = self.workflow.remote_execution_settings.seconds_between_status_checks
        self._interval = max(POLL_INTERVAL_MIN, min(self._interval * 1.25, limit))
        slept = 0.0
        while slept < self._interval:
            await asyncio.sleep(0.1)
            slept += 0.1
            if self._stopping.is_set():
                return

    @contextmanager
    def _warn_on_error(self, action: str) -> Iterator[None]:
        try:
            yield
        except ClusterError as error:
            self.logger.warning(f"Cannot {action}: {error}")

    def cancel_jobs(self, active_jobs: list[SubmittedJobInfo]) -> None:
        # `active_jobs` lacks the jobs that are being polled or submitted.
        self._stopping.set()
        with self._warn_on_error("cancel the jobs"):
            self._cancel_all()

    def _cancel_all(self) -> list[str]:
        """Cancels the unfinished batches of this run, and returns the names of all."""
        # Waiting batches come first, so that they do not take the cores that the others free.
        batches = sorted(self._cli.batches(self._prefix).values(), key=lambda batch: batch["running"] != 0)
        self._cli.change("cancel", [batch["name"] for batch in batches if not is_finished(batch)])
        return [batch["name"] for batch in batches]

    def shutdown(self) -> None:
        self._stopping.set()
        super().shutdown()
        with self._warn_on_error(f"remove the batches that `phalanx batch ls --prefix {self._prefix}` lists"):
            self._cli.change("rm", [name for name in self._cancel_all() if self._save_log(name)])
        # Mark the outputs as incomplete again, because a subprocess of a job may have removed the marks.
        for name, job in self._unfinished.items():
            job.register(external_jobid=name)
        with self._warn_on_error(f"remove the secrets snakemake/{self._run_id}/* from the vault"):
            for name in self._stored_secrets:
                self._cli.run("vault rm", name)
