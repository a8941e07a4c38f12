"""Tests of `phalanx.Cluster` against real agents."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest  # type: ignore[import-not-found, unused-ignore]
from conftest import DevCluster

import phalanx
from phalanx import views


def assert_has_keys(value: Mapping[str, object] | None, view: type) -> None:
    assert value is not None and value.keys() >= view.__annotations__.keys()


def test_nodes(cluster: DevCluster) -> None:
    nodes = phalanx.Cluster().nodes
    nodes.label("worker-2", "shelf=top")
    node = nodes.describe("worker-2")
    assert_has_keys(node, views.Node)
    assert_has_keys(node["worker"], views.Worker)
    nodes.label("worker-2", "shelf-")
    assert {"control-1", "worker-1", "worker-2"} <= {node["node"] for node in nodes.ls()}


def test_job_from_a_dictionary(cluster: DevCluster) -> None:
    jobs = phalanx.Cluster().jobs
    job = {"name": "greeter", "count": 1, "process": {"program": "echo", "arguments": ["hello"]}}
    assert_has_keys(jobs.apply(job), views.JobChange)
    assert jobs.apply(job)["unchanged"]
    jobs.wait("greeter")
    assert "hello" in jobs.logs("greeter")
    assert_has_keys(jobs.ls()[0], views.JobSummary)
    described = jobs.describe("greeter")
    assert_has_keys(described, views.Job)
    assert_has_keys(described["instances"][0], views.Instance)
    assert [jobs.stop("greeter")["version"], jobs.scale("greeter", 0)["version"]] == [2, 3]
    assert not jobs.start("greeter")["unchanged"]
    jobs.remove("greeter")


def test_batch_of_commands(cluster: DevCluster, tmp_path: Path) -> None:
    batches = phalanx.Cluster().batches
    items = ["two\nlines", "", "--flag", "größe"]
    name = batches.submit(["sh", "-c", 'printf %s "$1" | tee "$2"', "sh", "{}", "{out}"], items)
    assert_has_keys(batches.wait(name), views.Batch)
    results = batches.results(name)
    assert_has_keys(results[0], views.ItemResult)
    assert [result["output"] for result in results] == items
    batches.download(name, tmp_path)
    assert sorted(path.read_text() for path in tmp_path.iterdir()) == sorted(items)
    assert name in [batch["name"] for batch in batches.ls()]
    batches.remove(name)


def test_wait_distinguishes_failure_from_timeout(cluster: DevCluster) -> None:
    batches = phalanx.Cluster().batches
    name = batches.submit(["sleep", "{seconds}"], [{"seconds": 3600}])
    with pytest.raises(TimeoutError):
        batches.wait(name, timeout=0.01)
    batches.cancel(name)
    with pytest.raises(phalanx.ClusterError, match="cancelled"):
        batches.wait(name, timeout=60)
    name = batches.submit(["false"], [1])
    with pytest.raises(phalanx.ClusterError, match="exit code 1"):
        batches.wait(name)
    assert batches.results(name)[0]["outcome"] == "failed"


def test_objects(cluster: DevCluster, tmp_path: Path) -> None:
    data, content = phalanx.Cluster().data, bytes(range(256))
    assert_has_keys(data.create("blobs", replicas=2), views.DataSet)
    assert "blobs" in [each["set"] for each in data.sets()]
    assert data.ls("blobs") == []
    assert_has_keys(data.put("blobs/a", content), views.DataObject)
    data.download("blobs/a", tmp_path / "b")
    data.upload("blobs/copies/", tmp_path)
    data.remove("blobs/a")
    assert [each["name"] for each in data.ls("blobs")] == ["copies/b"]
    assert data.get("blobs/copies/b") == content
    data.remove_set("blobs")


def test_errors_are_typed(cluster: DevCluster) -> None:
    with pytest.raises(phalanx.NotFoundError, match="absent"):
        phalanx.Cluster().batches.describe("absent")
    with pytest.raises((phalanx.NotFoundError, phalanx.InvalidRequestError)):
        phalanx.Cluster().jobs.describe("--help")
    with pytest.raises(phalanx.InvalidRequestError, match="count"):
        phalanx.Cluster().jobs.apply({"name": "a", "process": {"program": "true"}})
    with pytest.raises(phalanx.UnreachableError):
        phalanx.Cluster(socket=cluster.directory / "absent.sock").nodes.ls()


@pytest.fixture
def rust_worker(own_cluster: DevCluster) -> Iterator[str]:
    """Runs the example `resize` as a further worker, and returns its name."""
    example = os.environ.get("EXAMPLES_PROGRAM") or pytest.skip("EXAMPLES_PROGRAM names no executable")
    command = [example, "local-dev", own_cluster.address(), str(own_cluster.credential)]
    environment = {**os.environ, "EXAMPLE": "resize"}
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as process:
        try:
            assert process.stdout is not None
            yield process.stdout.readline().split()[0]
        finally:
            process.kill()


def test_call_of_a_rust_class(rust_worker: str) -> None:
    call = phalanx.Cluster().call
    assert call("resize", 1, {"width": 8, "height": 2}, node=rust_worker) == {"width": 4, "height": 1}
    assert call("resize", 1, {"width": 6, "title": "\u202e\x85ü"}) == {"width": 3, "height": 3}
    with pytest.raises(phalanx.HandlerError, match="too narrow"):
        call("resize", 1, {"width": 1})
    with pytest.raises(phalanx.ClusterError, match="fields that class resize version 1 expects"):
        call("resize", 1, {"width": "wide"})
    with pytest.raises(phalanx.NotFoundError, match="resize version 2"):
        call("resize", 2, {"width": 8})
    with pytest.raises(phalanx.InvalidRequestError, match="1 MiB"):
        call("resize", 1, "x" * 2**20)
