"""Imports the package in a new interpreter. These tests also run on the oldest supported Python."""

from __future__ import annotations

import subprocess
import sys
import textwrap
from pathlib import Path

import pytest  # type: ignore[import-not-found, unused-ignore]


def run(directory: Path, script: str) -> str:
    (directory / "own.py").write_text("def double(number): return 2 * number")
    start = f"import sys; sys.path[:] = {[str(directory), *sys.path]!r}\n"

    # Without `site`, no `.pth` file can import a module before the package does.
    command = [sys.executable, "-IS", "-c", start + textwrap.dedent(script)]
    return subprocess.check_output(command, cwd=directory, text=True).strip()


def test_hook_imports_nothing(tmp_path: Path) -> None:
    script = """
        def audit(event, arguments):
            frame = sys._getframe() if event == "import" else None
            while frame:
                if frame.f_code.co_name == "find_spec" and "_import_hook" in frame.f_code.co_filename:
                    print("the hook imports", arguments[0])
                frame = frame.f_back

        sys.addaudithook(audit)
        import phalanx, own, colorsys
        print(*phalanx._snapshots._snapshots)
    """
    assert run(tmp_path, script) == "own"


def test_hook_does_not_reenter_its_predicate(tmp_path: Path) -> None:
    script = """
        from phalanx import _import_hook
        sys.meta_path[:] = [it for it in sys.meta_path if not isinstance(it, _import_hook._Finder)]

        def is_observed(spec):
            print(spec.name)
            import colorsys

        _import_hook.install(is_observed, print)
        import own
    """
    assert run(tmp_path, script) == "own"


@pytest.mark.usefixtures("cluster")
def test_first_import_is_enough_for_a_call(tmp_path: Path) -> None:
    script = """
        import phalanx, own
        with phalanx.Executor() as pool:
            print(pool.submit(own.double, 21).result())
    """
    assert run(tmp_path, script) == "42"


def test_hook_leaves_no_trace_in_a_module(tmp_path: Path) -> None:
    (tmp_path / "old.py").write_text("import warnings; warnings.warn('old', stacklevel=2)")
    script = """
        import phalanx, warnings
        with warnings.catch_warnings(record=True) as caught:
            import old
        print(type(old.__loader__).__name__, type(old.__spec__.loader).__name__, caught[0].filename)
    """
    assert run(tmp_path, script) == "SourceFileLoader SourceFileLoader <string>"
