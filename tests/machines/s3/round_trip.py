"""Uploads files to the server at AWS_ENDPOINT_URL and downloads them again, with the cache.

Usage: round_trip.py PREFIX
"""

from __future__ import annotations

import os
import sys
from datetime import datetime
from email.utils import parsedate_to_datetime
from pathlib import Path
from random import Random
from xml.etree import ElementTree

import bucket
from harness import phalanx, wait_until

NAMES = ["a b", "a.b/c", "a+%20&<ü>#?", "-rf", "=;,@$'(x)*~", ".hidden"]
FILES = {name: name.encode() * 300 for name in NAMES} | {
    "empty": b"",
    "large +": Random(1).randbytes(20 << 20),
}


def copy(each: str, out: str) -> tuple[int, str]:
    """Returns the number of items that have run, and the messages."""
    starts = Path("starts").resolve()
    starts.write_text("")
    script = f"""'echo >> {starts}; cat "$in" > "$out"'"""
    line = (
        f"batch run --local --strict --cache --untracked {starts} --each {each} --out {out} --script {script}"
    )
    run = phalanx(line, AWS_ENDPOINT_URL=os.environ["AWS_ENDPOINT_URL"], SSL_CERT_FILE="")
    return len(starts.read_text()), run.stderr


def await_versions(prefix: str) -> int:
    """Waits until the objects' versions are final, and returns the number of objects that have none, and are never cached.

    Without an ETag, the version is the second of the last change. rclone may list a multipart object with the time at which
    its upload has ended, but serve it with the time of the start.
    """
    page = ElementTree.fromstring(bucket.request("GET", query={"list-type": "2", "prefix": prefix + "large"}))
    if page.findtext("{*}Contents/{*}ETag", "").strip('"'):
        return 0

    def served(name: str, header: str) -> datetime:
        with bucket.send("HEAD", prefix + name) as response:
            return parsedate_to_datetime(response.headers[header])

    latest = max(served(name, "last-modified") for name in FILES)
    wait_until(lambda: served("empty", "date") > latest, "the server's clock has passed the last change")

    listed = datetime.fromisoformat(page.findtext("{*}Contents/{*}LastModified", "")[:19] + "+00:00")
    return int(listed != served("large +", "last-modified"))


def main() -> None:
    top = sys.argv[1]
    print(top, flush=True)

    # Python needs this environment variable. Phalanx does not get it, and so has to read AWS_CA_BUNDLE.
    os.environ["SSL_CERT_FILE"] = os.environ["AWS_CA_BUNDLE"]

    url = f"s3://test/{top}/in"
    for name, data in FILES.items():
        path = Path(top, "in", name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data)

    copy(f"{top}/in", url)
    assert {name: bucket.request("GET", f"{top}/in/{name}") for name in FILES} == FILES
    started, messages = copy(f"{top}/in", url)
    assert started == 0 and f"{len(FILES)} were already there" in messages, messages

    uncached = await_versions(f"{top}/in/")
    for out, expected_starts in [(Path(top, "first"), len(FILES)), (Path(top, "cached"), uncached)]:
        started, messages = copy(url, str(out))
        assert started == expected_starts, messages
        assert {name: (out / name).read_bytes() for name in FILES} == FILES

    # The size stays the same, so only the object's version shows the change.
    changed = FILES["a b"].upper()
    bucket.put(f"{top}/in/", {"a b": changed})
    started, messages = copy(url, f"{top}/changed")
    assert started == 1 + uncached and Path(top, "changed/a b").read_bytes() == changed, messages


if __name__ == "__main__":
    main()
