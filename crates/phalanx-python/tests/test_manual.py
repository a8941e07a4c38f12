"""Runs the Python code of the manual as a user would: in a new process, outside the checkout."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from importlib import resources
from pathlib import Path

import pytest  # type: ignore[import-not-found, unused-ignore]
from conftest import DevCluster

from phalanx._program import find_program

ROOT = Path(__file__).parents[3]

# A Python block, unless a comment precedes it. A `text` block directly after it is its output.
BLOCK = re.compile(r"(?<!-->\n)^```python\n(.*?)^```\n(?:\n```text\n(.*?)^```\n)?", re.DOTALL | re.MULTILINE)


def read_page(page: str, directory: Path) -> list[tuple[str, str]]:
    """Returns the code and output of each block. A block that starts with `# NAME.py` is saved instead."""
    blocks = []
    for code, output in BLOCK.findall((ROOT / page).read_text()):
        if file := re.match(r"# (\w+\.py)\n", code):
            (directory / file[1]).write_text(code)
        else:
            blocks.append((code, output))
    assert blocks
    return blocks


def python(directory: Path, *arguments: str, stdin: str = "") -> str:
    command = [sys.executable, *arguments]
    return subprocess.run(
        command, cwd=directory, input=stdin, stdout=subprocess.PIPE, text=True, check=True, timeout=240
    ).stdout


def run_as_script(blocks: list[tuple[str, str]], directory: Path) -> None:
    (directory / "script.py").write_text("\n".join(code for code, _ in blocks))
    assert python(directory, "script.py") == "".join(output for _, output in blocks)


@pytest.fixture
def gpu_worker(own_cluster: DevCluster, tmp_path: Path) -> Iterator[None]:
    """Adds a worker that is configured as the guide shows, and that declares a GPU."""
    cluster = own_cluster
    shown = re.findall(r"```toml\n(.*?)```", (ROOT / "docs/guides/python.md").read_text(), re.DOTALL)[0]
    shown = re.sub('".*-work"', json.dumps(str(cluster.directory)), shown)
    (tmp_path / "agent.toml").write_text(re.sub('".*/python"', json.dumps(sys.executable), shown))
    socket = f"--socket={cluster.directory}/gpu.sock"
    flags = ["--config=agent.toml", "--cluster=local-dev", "--role=worker", "--node=gpu", "--data-dir=data"]
    flags += ["--resources=gpu=[0]", f"--discover={cluster.address()}", "--listen=127.0.0.1:0", "--log=warn"]
    flags += [f"--worker-credential-file={cluster.credential}", socket]
    command = [find_program(), "agent", *flags]
    with subprocess.Popen(command, cwd=tmp_path, env=cluster.bare_environment) as agent:
        try:
            subprocess.run([find_program(), "status", socket, "--wait=60s"], check=True)
            yield
        finally:
            agent.terminate()


def test_readme(tmp_path: Path) -> None:
    run_as_script(read_page("crates/phalanx-python/README.md", tmp_path), tmp_path)


def test_recipe(tmp_path: Path) -> None:
    run_as_script(read_page("docs/guides/recipes.md", tmp_path), tmp_path)


def test_tutorial(cluster: DevCluster, tmp_path: Path) -> None:
    *first, last = read_page("docs/tutorials/python.md", tmp_path)
    run_as_script(first, tmp_path)
    run_as_script([last], tmp_path)


@pytest.mark.usefixtures("gpu_worker")
def test_guide(tmp_path: Path) -> None:
    run_as_script(read_page("docs/guides/python.md", tmp_path), tmp_path)


@pytest.mark.usefixtures("gpu_worker")
def test_first_example_of_the_guide_in_ipython(tmp_path: Path) -> None:
    blocks = read_page("docs/guides/python.md", tmp_path)[:3]
    typed = "\n".join(code for code, _ in blocks)
    printed = python(tmp_path, "-m", "IPython", "--simple-prompt", "--no-banner", stdin=typed + "exit\n")
    assert blocks[-1][1] in printed and "Traceback" not in printed


def test_package_is_marked_as_typed() -> None:
    assert resources.files("phalanx").joinpath("py.typed").is_file()
