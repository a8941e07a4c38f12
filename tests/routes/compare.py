"""Checks that a batch gives the same answer by every route.

Usage: compare.py PROGRAM SEED ROUTE...

A route is the flags that say where a batch runs, such as `--local` or `--ssh h1,h2`. Its workers must allow bash, and
see the current directory. With `--in-place`, they must also be allowed to write there.

If `machines/servers/s3.sh` has started a server, its bucket is compared with directories. A cluster needs the keys in its vault.
"""

from __future__ import annotations

import os
import re
import shlex
import signal
import struct
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from random import Random

import bucket
from pipelines import DECLARED, Project, write

PROGRAM, SEED, *ROUTES = sys.argv[1:]


@dataclass
class Route:
    flags: str
    directory: Path

    def command(self, line: str) -> list[str]:
        """Returns the arguments for a subcommand of `phalanx batch`, or for a line that starts with `phalanx run`."""
        group = [] if line.startswith("phalanx ") else ["batch"]
        verb, *words = shlex.split(line.removeprefix("phalanx "))
        flags = [flag for flag in shlex.split(self.flags) if flag != "--in-place" or "--out" in words]
        return [PROGRAM, *group, verb, *flags, *words]

    def batch(self, line: str, code: int = 0) -> subprocess.CompletedProcess[str]:
        command = self.command(line)
        run = subprocess.run(
            command, cwd=self.directory, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
        )
        assert run.returncode == code, f"{shlex.join(command)} exits with {run.returncode}: {run.stderr}"
        return run

    def tree(self, name: str, edition: int = 2028) -> dict[str, tuple[str, bool] | None]:
        """Returns the text of each file below a directory and whether it is private, or None for a directory."""
        root = self.directory / name
        entries = {}
        for path in root.rglob("*"):
            relative = path.relative_to(root)
            if edition >= 2028 or relative.parts[0] not in (".replaced", ".phalanx-results"):
                entries[str(relative)] = (
                    (path.read_text(), not path.stat().st_mode & 0o077) if path.is_file() else None
                )
        return entries


def pipeline_equals_the_loop(route: Route) -> None:
    project = Project(route.directory, int(SEED))
    for version in ("first", "edited"):
        if version == "edited":
            project.edit()
        project.save()
        project.loop(route.directory / version)
        expected = route.tree(version)

        for out, cache in [("plain", "false"), ("cached", route.directory.name)]:
            # The second plain run converts the directory of the first.
            edition = 2027 if (version, out) == ("first", "plain") else 2028
            project.save(edition)
            (route.directory / "database/month").unlink()

            run = route.batch(f"phalanx run -f pipeline.toml --strict --cache={cache} --out {out}")
            saved = route.tree(out, edition)
            assert saved == expected, (
                f"{version}, {out}: {sorted(saved.items() ^ expected.items(), key=str)[:6]}"
            )
            assert "warning" not in run.stderr, run.stderr

    # In place, the results of a temporary step are gone, so it always runs again.
    if "--in-place" in route.flags:
        return
    forecast = route.batch(f"run -f pipeline.toml --cache={route.directory.name} --dry-run").stdout
    assert forecast.count(": 0 items would run") == len(project.steps), forecast


def bucket_equals_a_directory(route: Route) -> None:
    names = ["a b", "a.b/c", "a/b", "a-", "a+%20&<ü>#?", "-rf", "line\nbreak", ".hidden", "empty", "skip.tmp"]
    texts = {name: "" if name == "empty" else name * 300 for name in names}
    for name, text in texts.items():
        write(route.directory / "in" / name, text)

    top = route.directory.name
    bucket.put(f"{top}/in/", {name: text.encode() for name, text in texts.items()} | {"folder/": b""})
    bucket.put(f"{top}/in-old/", {"other": b"other"})

    def results(each: str, out: str, flags: str) -> tuple[str, dict[str, bytes]]:
        script = """'echo "$PHALANX_INDEX $item"; { echo "$item"; cat "$in"; } > "$out"'"""
        run = route.batch(
            f"run -k --strict {flags} --each {each} --exclude '*.tmp' --out {out} --script {script}"
        )
        if out.startswith("s3://"):
            return run.stdout, bucket.get(out.removeprefix("s3://test/") + "/")
        return run.stdout, {path: file[0].encode() for path, file in route.tree(out, 2027).items() if file}

    expected = results("in", "plain", "")
    assert len(expected[1]) == len(names) - 1
    for number, flags in enumerate(["", "--edition 2027 --cache", "--edition 2027 --cache"]):
        assert results(f"s3://test/{top}/in", f"down{number}", flags) == expected
        assert results("in", f"s3://test/{top}/up{number}", flags) == expected
        assert results(f"s3://test/{top}/in/", f"s3://test/{top}/both{number}", flags) == expected


def pipeline_in_a_bucket_equals_the_loop(route: Route) -> None:
    project = Project(route.directory, int(SEED))
    project.save()
    project.loop(route.directory / "loop")
    (route.directory / "database/month").unlink()

    route.batch(f"run -f pipeline.toml --strict --out s3://test/{route.directory.name}")
    expected = {path: file[0].encode() for path, file in route.tree("loop").items() if file}
    assert bucket.get(f"{route.directory.name}/") == expected


def replicates_keep_their_results_until_a_refresh(route: Route) -> None:
    def draw(flags: str) -> list[str]:
        return route.batch(
            f"run -k --cache {flags} --script 'od -An -N8 -tx8 /dev/urandom' ::: a a a"
        ).stdout.split()

    first = draw("")
    refreshed = draw("--refresh")
    assert len({*first, *refreshed}) == 6
    assert draw("") == refreshed


def advice_finishes_an_interrupted_refresh(route: Route) -> None:
    names = [f"in/{number} x.txt" for number in range(6)]
    for name in names:
        write(route.directory / name, f"{name}\n")

    # The cache does not notice a new version of the tool, and the gate holds one item until the run is interrupted.
    tool = route.directory / "tool"
    script = f"""while [ "$item" = "$(cat {tool}/hold)" ]; do touch {tool}/held; sleep 0.05; done
        cat {tool}/version "$in" > "$out\""""
    flags = f"--strict -j 1 --cache={route.directory.name} --untracked {tool} --out out"
    line = f"{flags} --script {shlex.quote(script)} ::: {shlex.join(names)}"

    def set_tool(version: str, hold: str = "") -> None:
        write(tool / "version", version)
        write(tool / "hold", hold)

    def check(version: str) -> None:
        expected = {name: (f"{version}{name}\n", False) for name in names}
        assert route.tree("out") == {"in": None, **expected}, route.tree("out")

    def interrupt_refresh(version: str) -> str:
        (tool / "held").unlink(missing_ok=True)
        set_tool(version, Random(f"{SEED}{version}").choice(names))
        command = route.command(f"phalanx run --refresh {line}")
        with subprocess.Popen(command, cwd=route.directory, stderr=subprocess.PIPE, text=True) as run:
            subprocess.run(["sh", "-c", f"until [ -e {tool}/held ]; do sleep 0.05; done"], timeout=60, check=True)
            run.send_signal(signal.SIGINT)
            messages = run.communicate()[1]
        set_tool(version)
        return messages

    set_tool("first ")
    route.batch(f"phalanx run {line}")
    check("first ")

    messages = interrupt_refresh("second ")
    if advice := re.search("continue it with `(.*)`", messages):
        shell = f'phalanx() {{ command "$0" "$@"; }}; {advice[1]}'
        subprocess.run(["bash", "-c", shell, PROGRAM], cwd=route.directory, check=True)
    else:
        assert "repeat the command" in messages, messages
        route.batch(f"phalanx run --refresh {line}")
    check("second ")

    interrupt_refresh("third ")
    route.batch(f"phalanx run {line}")
    check("third ")


def nothing_is_destroyed(route: Route) -> None:
    write(route.directory / "data/sample", "mine\n")
    script = """'echo "$PHALANX_INDEX" > "$outdir/sample"'"""
    route.batch(f"run --file-columns 1 --out data --script {script} ::: data/sample data/sample", code=1)

    assert (route.directory / "data/sample").read_text() == "mine\n"
    assert [path.read_text() for path in sorted(route.directory.glob("data/.replaced/*/sample"))] == [
        "1\n",
        "2\n",
    ]


def linked_input_is_not_replaced(route: Route) -> None:
    write(route.directory / "out/sample", "mine\n")
    (route.directory / "links").mkdir()
    (route.directory / "links/sample").symlink_to("../out/sample")
    route.batch("""run --each links --follow-links --out out --script 'wc < "$in" > "$out"'""", code=1)
    assert (route.directory / "out/sample").read_text() == "mine\n"


def results_of_every_size_inherit_the_default_acl(route: Route) -> None:
    out = route.directory / "out"
    out.mkdir()
    colleague = struct.pack("<HHi", 2, 5, 1002)
    owner, *others = (struct.pack("<HHi", tag, mode, -1) for tag, mode in [(1, 7), (4, 5), (16, 7), (32, 5)])
    try:
        os.setxattr(
            out, "system.posix_acl_default", b"".join([struct.pack("<I", 2), owner, colleague, *others])
        )
    except (AttributeError, OSError):
        print("skipped: the file system has no ACLs")
        return

    script = """--script 'head -c "$item" /dev/zero > "$out"'"""
    route.batch(f"run --edition 2027 --out out {script} ::: 2 2000000")
    route.batch(f"phalanx run --out out {script} ::: 3 3000000")
    for name in ("2", "2000000", "3", "3000000"):
        assert colleague in os.getxattr(out / name, "system.posix_acl_access"), name


def strict_run_notices_a_deleted_result(route: Route) -> None:
    first = route.directory / "out/a"
    script = f'echo > "$out"; [ "$item" = a ] || until rm {first} 2> /dev/null; do sleep 0.05; done'
    run = route.batch(f"run --edition 2027 --strict --out out --script '{script}' ::: a b", code=1)
    assert "deleted or changed" in run.stderr, run.stderr


def strict_runs_refuse_doubtful_results(route: Route) -> None:
    write(route.directory / "out/notes", "mine\n")
    route.batch("""run --edition 2027 --strict --out out --script 'echo > "$out"' ::: a""", code=1)
    assert set(route.tree("out", 2027)) == {"a", "notes"}
    route.batch(
        f"run --edition 2027 --strict --cache=v1 --script 'dd if={route.directory}/out/notes' ::: a", code=2
    )

    if "--socket" in route.flags and "--in-place" not in route.flags:
        name = route.directory.name
        route.batch(
            f"""run --name {name} --out part --script 'echo > "$out"; $item' ::: true false""", code=1
        )
        route.batch(f"get {name} part")
        route.batch(f"get {name} part --strict", code=1)


def items_get_the_search_paths_and_no_trace_of_the_launcher(route: Route) -> None:
    flags = shlex.split(route.flags)
    if "--local" in flags or "--slurm" in flags:
        assert route.batch("run --cache -- printenv ::: PERL5LIB").stdout == "/modules\n"
    if "--local" not in flags:
        assert route.batch("run --script 'echo ${SSH_CLIENT-}${SLURM_STEP_ID-}' ::: 1").stdout == "\n"


def main() -> None:
    os.environ.update(
        DECLARED, STRAY="undeclared", PERL5LIB="/modules", SSH_CLIENT="192.0.2.1 1 22", SHLVL="2"
    )
    os.umask(0o002)
    checks = [
        nothing_is_destroyed,
        linked_input_is_not_replaced,
        results_of_every_size_inherit_the_default_acl,
        strict_run_notices_a_deleted_result,
        strict_runs_refuse_doubtful_results,
        replicates_keep_their_results_until_a_refresh,
        advice_finishes_an_interrupted_refresh,
        items_get_the_search_paths_and_no_trace_of_the_launcher,
        pipeline_equals_the_loop,
    ]
    buckets = [bucket_equals_a_directory, pipeline_in_a_bucket_equals_the_loop]
    for check in checks + (buckets if "TEST_BUCKET" in os.environ else []):
        for flags in ROUTES:
            if check in buckets and "--in-place" in flags:
                continue
            print(f"seed {SEED}, {flags}: {check.__name__}", flush=True)
            check(Route(flags, Path(tempfile.mkdtemp(dir=".")).resolve()))


if __name__ == "__main__":
    main()
