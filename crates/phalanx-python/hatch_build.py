"""The build hook that adds the `phalanx` executable to the wheel. The README lists its environment variables.

pip copies a wheel's scripts to `bin` unchanged. No Python launcher is involved, so signals reach the
executable directly, and it can re-execute itself to supervise programs.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
import sysconfig
from typing import Any

from hatchling.builders.hooks.plugin import interface  # type: ignore[import-not-found, unused-ignore]


class ProgramHook(interface.BuildHookInterface):  # type: ignore[misc, type-arg, unused-ignore]
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        platform = os.environ.get("PHALANX_WHEEL_PLATFORM") or re.sub("[-.]", "_", sysconfig.get_platform())
        build_data.update(tag=f"py3-none-{platform}", pure_python=False)
        program = os.environ.get("PHALANX_WHEEL_PROGRAM") or self.compile()
        if not os.path.isfile(program):
            sys.exit(f"PHALANX_WHEEL_PROGRAM is {program}, which is not a file: give an absolute path")
        build_data["shared_scripts"][program] = "phalanx"
        if metadata := os.environ.get("PHALANX_WHEEL_METADATA"):
            build_data["force_include"][metadata] = f"phalanx-{self.metadata.version}.dist-info"

    def compile(self) -> str:
        """Builds the executable, and returns its path."""
        command = [os.environ.get("CARGO", "cargo"), "rustc", "--release", "--locked", "-p", "phalanx-cli"]
        command += ["--bin", "phalanx", "--features=docker", "--message-format=json-render-diagnostics"]
        command += shlex.split(os.environ.get("PHALANX_CARGO_ARGS", ""))
        try:
            output = subprocess.check_output(command, cwd=self.root)
        except FileNotFoundError:
            sys.exit("building Phalanx needs cargo: install Rust from https://rustup.rs, or install a wheel")
        except subprocess.CalledProcessError:
            sys.exit("cargo cannot build Phalanx: see its messages above")
        return next(str(path) for line in output.splitlines() if (path := json.loads(line).get("executable")))
