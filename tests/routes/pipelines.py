"""Generates pipelines, and computes their results with a sequential loop."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

# The variables that every item must get, and the only ones that the loop has.
DECLARED = {"SEED": "7 {}", "TZ": "EST5"}

# Prints whatever could leak into an item from the machine that runs it.
PROBE = """printenv SEED TZ STRAY || true; umask; [ ! -e thesis.txt ] || echo shared
find lib | LC_ALL=C sort; bash -c 'printenv SEED'"""

# The ways in which an item returns the output of its function `work`.
OUTPUTS = {
    "print": "work",
    # --strict refuses an empty result beside a file that is left over.
    "file": 'work > scratch; cp scratch "$out"; [ -s scratch ] || rm scratch',
    "stem": 'work > "$STEM.txt"',
    "tree": 'mkdir -p "$out/empty"; work > "$out/a"; (umask 077; echo key > "$out/b")',
}


@dataclass
class Item:
    """An item as the loop sees it."""

    name: str
    value: str = ""
    has_extension: bool = False
    # The source of each path below `in/`.
    inputs: dict[str, Path] = field(default_factory=dict)
    out: Path = Path()

    def files(self) -> list[str]:
        return sorted(str(path.relative_to(self.out)) for path in self.out.rglob("*") if path.is_file())


@dataclass
class Step:
    """The keys of a step, the body of its function `work`, and one of the `OUTPUTS`."""

    keys: dict
    work: str
    output: str

    def script(self) -> str:
        return f"work() (\n{self.work}\n)\n{OUTPUTS[self.output]}"


def write(path: Path, text: str) -> None:
    """Writes a file, always with the same modification time."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    os.utime(path, (1e9, 1e9))


def named_by_values(values: list[str]) -> list[Item]:
    seen: Counter[str] = Counter()
    items = []
    for value in values:
        seen[value] += 1
        items.append(Item(value if seen[value] == 1 else f"{value}@{seen[value]}", value))
    return items


class Project:
    """A directory with a pipeline that has every kind of step, in a random arrangement."""

    def __init__(self, root: Path, seed: int) -> None:
        self.root = root
        self.random = Random(seed)
        self.steps: dict[str, Step] = {}
        for path in [
            "thesis.txt",
            "reference",
            "lib/model",
            "lib/.git/HEAD",
            "texts/a b.md",
            "texts/sub/c.md",
        ]:
            write(root / path, f"{path}\n")
        (root / "database").mkdir()

        values = self.random.sample(["0.1", "0.2", "x", "x"], 4)
        self.add("numbers", {"range": f"{self.random.randint(8, 9)}..10"}, 'echo "$item"')
        self.add("values", {"items": values}, 'echo "$item"', "stem")
        self.add("texts", {"each": "texts/"}, 'cat "$in"; stat -c %Y "$in"', "tree")
        self.add("copies", {"each": "values"}, 'cat "$in"', "file")
        for number, kind in enumerate(self.random.sample(["each", "each-item", "each-line", "join"], 4)):
            self.derive(f"step{number}", kind)

        self.add("probe", {"upload": ["lib"]}, PROBE)
        self.add("lookup", {"depends": ["reference"]}, f"cat {root}/reference")
        self.add("load", {}, f"echo May > {root}/database/month")
        self.add("query", {"after": ["load"]}, f"cat {root}/database/month")
        gather = 'cd "$inputs"; find . | LC_ALL=C sort; cat ./*.list | xargs -d "\\n" cksum'
        self.add("report", {"after": list(self.steps)}, gather)

    def add(self, name: str, keys: dict, work: str, output: str | None = None) -> None:
        self.steps[name] = Step(keys, work, output or self.random.choice(["print", "file", "tree"]))

    def derive(self, name: str, kind: str) -> None:
        """Adds a step that takes its items from a random earlier one."""
        source = self.random.choice(list(self.steps))
        summary = 'cd "$indir"; find . | LC_ALL=C sort; find . -type f -exec cksum {} + | LC_ALL=C sort'
        helper = f"{name}-input"
        is_temporary = self.random.random() < 0.5

        if kind == "each":
            self.add(name, {kind: source}, 'echo "$item"; cat "$in"', self.random.choice(["print", "file"]))
        elif kind == "each-item":
            self.add(name, {kind: source}, f'echo "$item"; {summary}')
        elif kind == "each-line":
            self.add(helper, {"each-item": source, "temporary": is_temporary}, 'echo "${#item}"', "print")
            self.add(name, {kind: helper}, 'echo "$item"')
        else:
            self.add(helper, {"each-item": source, "temporary": is_temporary}, summary)
            self.add(name, {kind: self.random.sample([source, helper], 2)}, f'echo "$item"; {summary}')

    def edit(self) -> None:
        """Adds, changes and removes inputs. With the cache, the new first value ends after all others."""
        values = self.steps["values"].keys["items"]
        values[:] = ["new", *self.random.sample(values, 3)]
        self.steps["numbers"].keys["range"] = self.random.choice(["9..11", "10..8..-1", "8..9"])
        self.steps["numbers"].output = self.random.choice(["file", "tree"])
        self.steps["load"].work = self.steps["load"].work.replace("May", "June")

        (self.root / "texts/sub/c.md").rename(self.root / "texts/d.md")
        for path in ["reference", "texts/a b.md"]:
            write(self.root / path, f"{path.upper()}\n")

    def save(self, edition: int = 2028) -> None:
        lines = [f"edition = {edition}", 'pass-env = ["SEED"]', 'untracked = ["database"]', "cores = 0.25"]
        for name, step in self.steps.items():
            keys = {**step.keys, "script": step.script()} | (
                {"env.STEM": "{out.}"} if step.output == "stem" else {}
            )
            lines += [f"[steps.{name}]", *(f"{key} = {json.dumps(value)}" for key, value in keys.items())]
        write(self.root / "pipeline.toml", "\n".join(lines))

    def loop(self, target: Path) -> None:
        """Runs one item after the other, and saves the results in `target`."""
        done: dict[str, list[Item]] = {}
        with tempfile.TemporaryDirectory() as scratch:
            for name, step in self.steps.items():
                done[name] = self.items(step.keys, done)
                for item in done[name]:
                    self.run(step, item, Path(tempfile.mkdtemp(dir=scratch)), done)
                    if not step.keys.get("temporary"):
                        shutil.copytree(item.out, target / name, dirs_exist_ok=True)

    def items(self, keys: dict, done: dict[str, list[Item]]) -> list[Item]:
        if "range" in keys:
            first, last = map(int, keys["range"].split("..")[:2])
            numbers = range(first, last + 1) if first <= last else range(first, last - 1, -1)
            return [Item(str(number).zfill(len(str(max(numbers)))), str(number)) for number in numbers]
        if "items" in keys:
            return named_by_values(keys["items"])
        if "each" in keys:
            sources = done.get(keys["each"]) or [Item("", out=self.root / keys["each"])]
            return [Item(path, path, True, {path: it.out / path}) for it in sources for path in it.files()]
        if "each-line" in keys:
            texts = [(it.out / path).read_text() for it in done[keys["each-line"]] for path in it.files()]
            return named_by_values("".join(texts).split())
        if "each-item" in keys:
            return [Item(it.name, it.value, it.has_extension, {"": it.out}) for it in done[keys["each-item"]]]
        if "join" in keys:
            outputs = {(step, it.name): it.out for step in keys["join"] for it in done[step]}
            return [
                Item(
                    it.name,
                    it.value,
                    it.has_extension,
                    {step: outputs[step, it.name] for step in keys["join"]},
                )
                for it in done[keys["join"][0]]
            ]
        return [Item("1")]

    def run(self, step: Step, item: Item, directory: Path, done: dict[str, list[Item]]) -> None:
        for path, source in item.inputs.items():
            target = directory / "in" / path
            target.parent.mkdir(parents=True, exist_ok=True)
            (shutil.copytree if source.is_dir() else shutil.copy2)(source, target)
        for name in step.keys.get("after", []):
            paths = [f"{name}/{path}\n" for earlier in done[name] for path in earlier.files()]
            write(directory / f"inputs/{name}.list", "".join(paths))
            for earlier in done[name]:
                shutil.copytree(earlier.out, directory / "inputs" / name, dirs_exist_ok=True)
        for name in step.keys.get("upload", []):
            shutil.copytree(self.root / name, directory / name, ignore=shutil.ignore_patterns(".git"))

        item.out = directory / "out"
        out = item.out / item.name
        out.parent.mkdir(parents=True)
        paths = {
            "in": directory / "in" / item.name,
            "indir": directory / "in",
            "inputs": directory / "inputs",
            "out": out,
            "STEM": out.with_suffix("") if item.has_extension else out,
        }
        variables = {**DECLARED, "PATH": os.environ["PATH"], "item": item.value, **paths}

        command = ["bash", "-euo", "pipefail", "-c", step.script()]
        printed = subprocess.check_output(
            command, cwd=directory, env=variables, stdin=subprocess.DEVNULL, umask=0o022
        )
        if step.output == "print":
            out.write_bytes(printed)
