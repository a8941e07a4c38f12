"""Tests of the Snakemake executor. `../snakemake_runs_workflows.sh` runs them in a network namespace."""

# mypy: disable-error-code="import-not-found,import-untyped", allow-subclassing-any

import asyncio
import json
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from snakemake.common import tests as harness

from snakemake_executor_plugin_phalanx import Executor, ExecutorSettings

# Only the script sets this variable, so the tests cannot reach another server or the user's cluster.
ENDPOINT = os.environ["MINIO_TEST_ENDPOINT"]
ACCESS_KEY, SECRET_KEY = os.environ.pop("AWS_ACCESS_KEY_ID"), os.environ.pop("AWS_SECRET_ACCESS_KEY")
# This job runs until the file `go` exists.
GATED = "echo begun; echo $$ >> {output}.pid; until [ -e go ]; do sleep 0.1; done; touch {output}"


def phalanx(*arguments: str) -> Any:
    return json.loads(subprocess.check_output(["phalanx", *arguments, "--output=json"]))


def eventually(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 180
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.2)


class Cluster:
    """A control node, and a worker that allows only `sh`."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.secret = subprocess.check_output(["phalanx", "secret", "generate"], text=True).strip()
        self.start_control()
        self.start(
            "worker",
            "--discover=phalanx://127.0.0.1:7000",
            "--resources=cores=3,memory=8GiB,gpu=1",
            "--drivers.process.programs=sh",
            f"--drivers.process.roots={root}",
        )

    def start(self, role: str, *flags: str) -> subprocess.Popen[bytes]:
        socket, data = f"--socket=/run/{role}.sock", f"--data-dir={self.root / role}"
        line = ["phalanx", "agent", "--cluster=test", f"--role={role}", f"--node={role}", socket, data]
        line += flags
        with (self.root / f"{role}.log").open("a") as log:
            agent = subprocess.Popen(line, env={**os.environ, "PHALANX_SECRET": self.secret}, stderr=log)
        phalanx("status", socket, "--wait=60s")
        return agent

    def start_control(self) -> None:
        self.control = self.start("control")

    def kill_control(self) -> None:
        self.control.kill()
        self.control.wait()


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Cluster:
    """The agents end with the script's PID namespace."""
    os.environ["PHALANX_SOCKET"] = "/run/control.sock"
    return Cluster(tmp_path_factory.getbasetemp())


@pytest.fixture(autouse=True)
def leaves_nothing(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    yield
    assert (phalanx("batch", "ls"), phalanx("vault", "ls")) == ([], [])


class OnPhalanx:
    options = "--env PATH --env AWS_EC2_METADATA_DISABLED"

    def get_executor(self) -> str:
        return "phalanx"

    def get_executor_settings(self) -> ExecutorSettings:
        return ExecutorSettings(options=self.options)


class TestSharedFileSystem(OnPhalanx, harness.TestWorkflowsLocalStorageBase):
    __test__ = True


class TestMinio(OnPhalanx, harness.TestWorkflowsMinioPlayStorageBase):
    __test__ = True
    endpoint_url, access_key, secret_key = ENDPOINT, ACCESS_KEY, SECRET_KEY

    def get_assume_shared_fs(self) -> bool:
        return False


def snakemake(shell: str, arguments: str, directives: str = "", rules: str = "") -> subprocess.Popen[bytes]:
    """Starts a workflow whose first rule makes any `NAME.out`."""
    first = f"rule make:\n  output: '{{name}}.out'\n  {directives}\n  shell: {shell!r}\n"
    Path("Snakefile").write_text(first + rules)
    line = ["snakemake", "--executor=phalanx", "--jobs=9", f"--phalanx-options={OnPhalanx.options}"]
    with open("printed", "w") as log:
        return subprocess.Popen([*line, *arguments.split()], stderr=log, start_new_session=True)


def printed() -> str:
    return Path("printed").read_text()


def logs() -> str:
    return "".join(log.read_text() for log in Path(".snakemake/phalanx_logs").iterdir())


def test_resources_and_secrets_reach_the_job(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KEY", "hunter2 '$x")
    subprocess.run(["phalanx", "vault", "put", "kept"], input=b"stored", check=True)
    run = snakemake(
        GATED + '; echo "$KEY $OTHER {threads}" > {output}',
        "a.out --envvars KEY --phalanx-secrets OTHER=kept",
        "threads: 2\n  resources: mem_mb=1048, gpu=1, runtime='2h'",
    )
    eventually(Path("a.out.pid").exists)
    batch = phalanx("batch", "describe", phalanx("batch", "ls")[0]["name"])
    secrets = phalanx("vault", "ls")
    Path("go").touch()
    assert run.wait() == 0, printed()
    phalanx("vault", "rm", "kept")
    assert (batch["needs"], batch["timeout"]) == ({"cores": 2, "gpu": 1, "memory": 1000 << 20}, "2h")
    assert len(secrets) == 2 and "hunter2" not in f"{batch}{printed()}{logs()}"
    assert Path("a.out").read_text() == "hunter2 '$x stored 2\n"


def test_only_secrets_need_an_admin(tmp_path: Path) -> None:
    invite = "phalanx invite operator ann --role run --classes process --reach 127.0.0.1:7000 --out ann"
    subprocess.run(invite.split(), check=True)
    with pytest.MonkeyPatch.context() as user:
        user.delenv("PHALANX_SOCKET")
        user.setenv("XDG_CONFIG_HOME", str(tmp_path))
        subprocess.run(["phalanx", "login", "ann"], check=True)
        assert snakemake("touch {output}", "a.out --phalanx-cluster test").wait() == 0, printed()
        assert snakemake("touch {output}", "b.out --envvars HOME").wait() == 1
        assert "--phalanx-secrets HOME=NAME" in printed()


def test_job_needs_no_shared_directory(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for key, value in {"ENDPOINT_URL": ENDPOINT, "ACCESS_KEY": ACCESS_KEY, "SECRET_KEY": SECRET_KEY}.items():
        monkeypatch.setenv(f"SNAKEMAKE_STORAGE_S3_{key}", value)
    storage = "--shared-fs-usage none --default-storage-provider s3 --default-storage-prefix s3://test"
    assert snakemake("pwd | tee {output}", f"a.out {storage}").wait() == 0, printed()
    assert ".phalanx-items-" in logs() and str(tmp_path) not in logs()


def test_snakemake_retries_a_killed_job() -> None:
    run = snakemake("if mkdir first; then echo dying; kill -9 0; fi; touch {output}", "a.out --retries 1")
    assert run.wait() == 0, printed()
    assert "failed: signal 9" in printed() and "dying" in logs()


def test_first_poll_may_precede_the_end_of_the_constructor() -> None:
    async def poll() -> list[object]:
        return [job async for job in Executor.__new__(Executor).check_active_jobs([])]

    assert asyncio.run(poll()) == []


def test_job_that_no_worker_fits_fails() -> None:
    assert snakemake("true", "a.out", "threads: 99").wait() == 1
    assert "Cannot submit the job" in printed()


def test_failed_group_job_names_its_cause() -> None:
    assert snakemake("true", "a.out b.out --group-components g=2", 'threads: 99\n  group: "g"').wait() == 1
    assert "Cannot submit the job" in printed()


def test_job_gets_its_threads_whatever_the_machine_has() -> None:
    assert snakemake("echo {threads} > {output}", "a.out", "threads: 3").wait() == 0, printed()
    assert Path("a.out").read_text() == "3\n"


def test_removed_batch_fails_its_job() -> None:
    run = snakemake(GATED, "a.out")
    eventually(Path("a.out.pid").exists)
    run.send_signal(signal.SIGSTOP)
    for verb in ["cancel", "rm"]:
        phalanx("batch", verb, phalanx("batch", "ls")[0]["name"])
    run.send_signal(signal.SIGCONT)
    assert run.wait() == 1 and "was removed" in printed()


def test_interrupt_cancels_running_and_waiting_jobs() -> None:
    run = snakemake(GATED, "a.out b.out c.out", "threads: 3")
    eventually(lambda: list(Path().glob("*.pid")) and len(phalanx("batch", "ls")) == 3)
    os.killpg(run.pid, signal.SIGINT)
    assert run.wait() == 1
    assert not any(Path("/proc", it.read_text().strip()).exists() for it in Path().glob("*.pid"))
    assert "begun\n" in logs()


def test_interrupted_rule_that_exits_with_0_runs_again() -> None:
    shell = f"trap 'exit 0' TERM; echo partial > {{output}}; {GATED}; echo full > {{output}}"
    run = snakemake(shell, "a.out")
    eventually(Path("a.out.pid").exists)
    os.killpg(run.pid, signal.SIGINT)
    assert run.wait() == 1 and "Finished job" not in logs()
    Path("go").touch()
    assert snakemake(shell, "a.out --rerun-incomplete").wait() == 0, printed()
    assert Path("a.out").read_text() == "full\n"


def test_outage_fails_neither_a_running_job_nor_a_submission(cluster: Cluster) -> None:
    gate = "\n  localrule: True\n  shell: 'until [ -e down ]; do sleep 0.1; done; touch gate'"
    late = "rule late:\n  input: 'gate'\n  output: touch('late')\n  shell: 'true'"
    run = snakemake(GATED, "a.out late", rules=f"rule gate:\n  output: 'gate'{gate}\n{late}\n")
    eventually(Path("a.out.pid").exists)
    cluster.kill_control()
    Path("down").touch()
    eventually(lambda: "count as running" in printed() and "-late." in printed())
    cluster.start_control()
    Path("go").touch()
    assert run.wait() == 0, printed()
    assert Path("late").exists()
