"""Compares random histories of a strict batch with a model, for a directory, in place, and a bucket.

Usage: histories.py FIRST_SEED COUNT

Odd seeds use the edition 2028, and even seeds 2027.
"""

from __future__ import annotations

import random
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Collection
from dataclasses import dataclass
from pathlib import Path

import bucket
from harness import Site, wait_until

ROUTES = ("directory", "in-place", "bucket")
NAMES = ("a", "b", "c", "d")
SCRIPT = """
[ "$item" != "$(cat GATES/fail)" ] || { echo planted >&2; exit 1; }
while [ "$item" = "$(cat GATES/hold)" ]; do sleep 0.05; done
cat "$in" > "$out"
"""

Files = dict[str, bytes]


@dataclass
class Batch:
    name: str
    inputs: Files
    failed_item: str
    unsaved: Files
    submitted_at: int


class History:
    """One destination, and what it should contain."""

    def __init__(self, site: Site, route: str, seed: int) -> None:
        self.site = site
        self.route = route
        self.random = random.Random(seed)
        self.name = f"{route}-{seed}"
        self.edition = 2027 + seed % 2
        self.top = Path("jobs", self.name).resolve()
        (self.top / "in").mkdir(parents=True)
        (self.top / "out").mkdir()

        self.serial = 0
        self.inputs: Files = {}
        self.expected: Files = {}
        self.written_at: dict[str, int] = {}
        self.users_files: Files = {}
        self.set_aside: set[bytes] = set()
        self.failed_batches: list[Batch] = []
        self.latest_batch = ""
        for name in NAMES:
            self.write_input(name)

    def tick(self) -> int:
        self.serial += 1
        return self.serial

    def unique(self, word: str) -> str:
        return f"{word}-{self.tick()}"

    def found(self) -> Files:
        if self.route == "bucket":
            return bucket.get(f"{self.name}/")
        paths = self.top.glob("out/**/*" if self.edition == 2028 else "out/[!.]*")
        return {path.name: path.read_bytes() if path.is_file() else b"" for path in paths}

    def check(self) -> None:
        found = self.found()
        assert found == self.expected, f"found {found}, expected {self.expected}"
        pattern = ".out.phalanx-kept/files/*" if self.edition == 2028 else "out/.replaced/*"
        kept = {path.read_bytes() for path in self.top.glob(pattern)}
        assert self.set_aside <= kept, f"lost {self.set_aside - kept}"

    # The model.

    def deliver(self, results: Files, protected: Collection[str] = (), time: int = 0) -> set[str]:
        """Applies results to the model, and returns the names that had a file which must not be lost."""
        contested = set()
        for name, content in results.items():
            if self.expected.get(name) == content:
                continue
            if name in protected or name in self.users_files:
                contested.add(name)
                if name in protected or self.route == "bucket":
                    continue
                self.set_aside.add(self.users_files.pop(name))
            self.expected[name] = content
            self.written_at[name] = time or self.tick()
        return contested

    def retire(self, kept: Collection[str]) -> None:
        if self.route != "bucket":
            for name in self.expected.keys() - kept - self.users_files.keys():
                del self.expected[name]

    def check_exit(self, run: subprocess.CompletedProcess[str], inputs: Files, contested: set[str]) -> None:
        if self.expected.keys() - inputs.keys():
            causes = ["not a result", "not results", "cannot save", "replaced"]
        elif contested and self.route == "in-place" and run.returncode == 0:
            # The state of an in-place batch allows replacing, and `batch wait` reports that state.
            return
        elif contested:
            causes = ["cannot save", "replaced"]
        else:
            assert run.returncode == 0, run.stderr
            return
        assert run.returncode == 1 and any(cause in run.stderr for cause in causes), run.stderr

    # The user's edits.

    def write_input(self, name: str = "") -> None:
        name = name or self.random.choice(NAMES)
        # Some results are too large to be stored inline.
        self.inputs[name] = self.unique(name).encode() * self.random.choice([1, 2_000])
        (self.top / "in" / name).write_bytes(self.inputs[name])

    def remove_input(self) -> None:
        if len(self.inputs) > 2:
            name = self.random.choice(sorted(self.inputs))
            del self.inputs[name]
            (self.top / "in" / name).unlink()

    def write_output(self) -> None:
        name = self.random.choice([*NAMES, "notes"])
        content = self.expected[name] = self.users_files[name] = self.unique("mine").encode()
        self.written_at[name] = self.serial
        if self.route == "bucket":
            bucket.put(f"{self.name}/", {name: content})
        else:
            (self.top / "out" / name).write_bytes(content)

    def tidy_output(self) -> None:
        for name in self.users_files.keys() | (self.expected.keys() - self.inputs.keys()):
            del self.expected[name]
            if self.route == "bucket":
                bucket.request("DELETE", f"{self.name}/{name}")
            else:
                (self.top / "out" / name).unlink()
        self.users_files.clear()

    # Runs.

    def set_gates(self, fail: str = "", hold: str = "") -> None:
        for gate, item in [("fail", fail), ("hold", hold)]:
            (self.top / "gate").write_text(item)
            (self.top / "gate").rename(self.top / gate)

    def submission(self) -> str:
        self.latest_batch = self.unique(self.name)
        out = f"s3://test/{self.name}" if self.route == "bucket" else f"{self.top}/out"
        script = shlex.quote(SCRIPT.replace("GATES", str(self.top)))
        flags = f"--name {self.latest_batch} --edition {self.edition} --strict" + " --in-place" * (
            self.route == "in-place"
        )
        return f"batch run {flags} --each {self.top}/in --out {out} --script {script}"

    def other_inputs(self, item: str) -> Files:
        return {name: content for name, content in self.inputs.items() if name != item}

    def run(self) -> None:
        self.set_gates()
        self.finish(self.site.run(self.submission(), code=None), self.deliver(self.inputs))

    def finish(self, run: subprocess.CompletedProcess[str], contested: set[str]) -> None:
        self.retire(self.inputs)
        self.check_exit(run, self.inputs, contested)

    def fail(self) -> None:
        item = self.random.choice(sorted(self.inputs))
        self.set_gates(fail=item)
        assert "planted" in self.site.run(self.submission(), code=1).stderr

        submitted_at = self.serial
        contested = self.deliver(self.other_inputs(item))
        unsaved = {name: self.inputs[name] for name in contested if self.route == "bucket"}
        self.failed_batches.append(Batch(self.latest_batch, dict(self.inputs), item, unsaved, submitted_at))

    def retry(self) -> None:
        if not self.failed_batches:
            self.fail()
            self.write_input()
            self.run()

        batch = self.failed_batches.pop(self.random.randrange(len(self.failed_batches)))
        self.set_gates()
        self.site.run(f"batch retry {batch.name}")
        run = self.site.run(f"batch wait {batch.name}", code=None)
        if self.route == "directory":
            assert run.returncode == 0, run.stderr
            return

        content = (self.inputs if self.route == "in-place" else batch.inputs).get(batch.failed_item)
        if content is None:
            assert run.returncode == 1 and "cannot read" in run.stderr, run.stderr
            return

        if batch.name != self.latest_batch:
            protected = set(self.expected)
        elif self.route == "in-place":
            protected = {name for name in self.expected if self.written_at[name] > batch.submitted_at}
        else:
            protected = set()

        contested = self.deliver(batch.unsaved | {batch.failed_item: content}, protected, batch.submitted_at)
        if not contested & protected:
            self.retire(protected | batch.inputs.keys())
        self.check_exit(run, batch.inputs, contested)

    def interrupt(self, stop: signal.Signals) -> tuple[set[str], str]:
        """Starts a run, and stops its client when all results but one have been delivered. That item is still held.

        Returns the contested names, and the client's messages.
        """
        item = self.random.choice(sorted(self.inputs))
        # An unchanged result would not show when it has been delivered.
        self.tidy_output()
        for name in self.other_inputs(item):
            self.write_input(name)
        self.set_gates(hold=item)

        command = ["phalanx", *shlex.split(self.submission()), "--socket", f"{self.site.socket}.sock"]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as client:
            contested = self.deliver(self.other_inputs(item))
            wait_until(self.is_delivered, "the other results are delivered")
            client.send_signal(stop)
            return contested, client.communicate()[1]

    def is_delivered(self) -> bool:
        try:
            return self.found() == self.expected
        except FileNotFoundError:
            return False

    def cancel(self) -> None:
        self.interrupt(signal.SIGINT)
        self.site.run(f"batch wait {self.latest_batch}", code=1)

    def follow_advice(self) -> None:
        contested, messages = self.interrupt(signal.SIGINT)
        self.set_gates()

        advice = re.search("continue it with `(.*)`", messages)
        assert advice, messages
        run = subprocess.run(["sh", "-c", advice[1]], capture_output=True, text=True, check=False)
        self.finish(run, contested | self.deliver(self.inputs))

    def kill_publisher(self) -> None:
        # The client is the publisher of a directory.
        contested, _ = self.interrupt(signal.SIGKILL)
        if self.route != "directory":
            scheduler = self.site.describe(self.latest_batch)["scheduler"]
            for node in self.random.choice([[scheduler], ["w1", "w2", "w3"]]):
                self.site.kill(node)
                self.site.start(node)
            self.site.await_nodes()

        self.set_gates()
        contested |= self.deliver(self.inputs)
        run = self.site.run(f"batch wait {self.latest_batch}", code=None)
        if self.route == "directory":
            run = self.site.run(f"batch get {self.latest_batch} {self.top}/out --strict", code=None)
        self.finish(run, contested)

    def play(self) -> None:
        steps: list[Callable[[], None]] = [self.run, self.fail, self.retry, self.write_input] * 3
        steps += [self.remove_input, self.write_output, self.tidy_output] * 2
        steps += [self.cancel, self.follow_advice, self.kill_publisher]
        self.random.shuffle(steps)

        for step in [*steps, self.tidy_output, self.run]:
            print(f"{self.name}: {step.__name__}", flush=True)
            step()
            self.check()
        assert self.found() == self.inputs


def main() -> None:
    first, count = map(int, sys.argv[1:])
    site = Site()
    for seed in range(first, first + count):
        for route in ROUTES:
            History(site, route, seed).play()


if __name__ == "__main__":
    main()
