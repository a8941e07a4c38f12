"""Checks what users see of S3: mistakes, keys, names, schedules and the HTTP API."""

from __future__ import annotations

import json
import os
import re
import sys
import threading
from datetime import datetime, timezone
from pathlib import Path
from urllib.parse import quote_plus
from urllib.request import Request, urlopen

import bucket
from harness import Exchange, Site, wait_until

COPY = """--script 'cat "$in" > "$out"'"""
FILES = {"a": b"1", "sub/b": b"22"}


def mistakes_are_reported_before_any_item_runs(site: Site) -> None:
    site.store_keys("wrong", AWS_SECRET_ACCESS_KEY="wrong-secret-key")
    site.store_keys("unknown", AWS_ACCESS_KEY_ID="nobody")
    site.store_keys("elsewhere", AWS_ENDPOINT_URL="http://127.0.0.1:9003")
    site.store_keys("tls", AWS_ENDPOINT_URL="https://127.0.0.1:9000")
    marker = Path("jobs/ran").resolve()

    for flags, expected in [
        ("--each s3://test/raw --out out --s3-secret wrong", "AWS_SECRET_ACCESS_KEY"),
        ("--range 1..2 --out s3://test/out --s3-secret wrong", "AWS_SECRET_ACCESS_KEY"),
        ("--each s3://test/raw --out out --s3-secret unknown", "AWS_ACCESS_KEY_ID"),
        ("--each s3://test/raw --out out --s3-secret absent", "phalanx vault put absent"),
        ("--each s3://test/raw --out out --s3-secret elsewhere", "drivers.s3.endpoints"),
        ("--each s3://nowhere/raw --out out", "the bucket does not exist"),
        ("--each s3://test/raw --out s3://nowhere/out --detach", "the bucket does not exist"),
        ("--each s3://test/raw --out s3://nowhere/out --local", "the bucket does not exist"),
        ("--each s3://test/raw --out s3://nowhere/out --every 1h --name tick", "the bucket does not exist"),
        ("--each s3://test/ra --out out", "no object below s3://test/ra/"),
        ("--each s3://test/raw/a --out out --dry-run", "no object below"),
        ("--each s3://test/raw --include '*.jpg' --out out", "matches the patterns"),
        ("--each s3://test/raw --out s3://test/raw/", "would replace"),
        ("--each s3://test/raw --out out --no-copy", "need a directory"),
        ("--each s3://test/raw --out out --in-place", "s3://"),
        ("--open --out s3://test/out", "queue"),
        ("--each s3://test/raw --out s3:/test/out", "s3://bucket/prefix"),
        (f"--each s3://me:{os.environ['AWS_SECRET_ACCESS_KEY']}@test/raw --out out", "bucket name"),
        ("--each s3://test/raw --out out --s3-secret tls", "use an http:// endpoint"),
    ]:
        run = site.run(
            f"""batch run {flags} --script 'touch {marker} "$out"; : "$item" "${{in-}}"'""", code=None
        )
        assert run.returncode != 0 and expected in run.stderr, f"{flags}: {run.stderr}"
        assert not marker.exists() and not bucket.keys("out/"), flags


def keys_that_may_only_read_are_refused_for_results(site: Site) -> None:
    Exchange.fault = lambda it: it.command == "PUT" and it.refuse(403, "AccessDenied")
    run = site.run(f"batch run --each s3://test/raw --out s3://test/out {COPY}", code=2)
    assert "cannot write to s3://test/out/" in run.stderr and "s3:PutObject" in run.stderr, run.stderr


def items_get_the_keys_only_on_request(site: Site) -> None:
    secret = os.environ["AWS_SECRET_ACCESS_KEY"]
    script = """--script 'cat "$in" > /dev/null; env > "$out"'"""
    for number, route in enumerate(["--name shown", "--local", "--local --env AWS_SECRET_ACCESS_KEY"]):
        site.run(f"batch run {route} --each s3://test/raw --out s3://test/env{number} {script}")
        assert (secret.encode() in bucket.get(f"env{number}/")["a"]) == ("--env" in route), route

    for view in ("describe shown -o json", "show shown", "items shown", "logs shown"):
        site.run(f"batch {view}")
    assert not any(secret in log.read_text() for log in Path().glob("*.log"))


def key_that_is_no_file_name_fails_its_item(site: Site) -> None:
    # MinIO refuses such keys, and Amazon S3 does not.
    names = ["../../escaped", "/etc/escaped", "x//y", "./a", "data/", "n" * 300]
    entry = "<Contents><Key>{}</Key><LastModified>2027-01-01T00:00:00Z</LastModified><ETag>e</ETag><Size>1</Size></Contents>"
    extra = "".join(entry.format(quote_plus(f"raw/{name}")) for name in names).encode()

    def extend_listing(exchange: Exchange) -> bool:
        if exchange.query.get("prefix") != ["raw/"]:
            return False
        status, body, _ = exchange.forward()
        return exchange.respond(status, body.replace(b"<Contents>", extra + b"<Contents>", 1))

    Exchange.fault = extend_listing
    run = site.run(f"batch run --name names --each s3://test/raw --out s3://test/names {COPY}", code=1)
    assert "cannot be the name of a file" in run.stderr, run.stderr
    assert site.describe("names")["failed"] == len(names)
    assert bucket.get("names/") == FILES
    assert not list(Path().rglob("escaped"))


def result_without_a_key_of_its_own_fails_the_batch(site: Site) -> None:
    bucket.put("top/in/", {"a": b"input"})
    for flags, name, expected in [
        ("--each s3://test/raw --out s3://test/same", "one", "has a file with the name"),
        ("--each s3://test/raw --out s3://test/nested", "${item/a/sub}", "cannot save"),
        ("--each s3://test/raw --out s3://test/bytes", "$(printf '\\''\\377'\\'')$PHALANX_INDEX", "UTF-8"),
        ("--each s3://test/top/in --out s3://test/top", "in/a", "among the inputs"),
    ]:
        script = f"""'install -D -m 644 "$in" "$outdir/{name}"'"""
        run = site.run(f"batch run {flags} --script {script}", code=1)
        assert expected in run.stderr, run.stderr
    assert bucket.get("top/") == {"in/a": b"input"}

    Path("steps.toml").write_text(
        'steps.in = { each = "s3://test/top/in", command = ["cp", "{in}", "{out}"] }'
    )
    assert "rename the step" in site.run("batch run -f steps.toml --out s3://test/top", code=2).stderr


def schedule_runs_only_new_and_changed_objects(site: Site) -> None:
    def tick(code: int = 0) -> str:
        name = site.run("schedule run night").stdout.strip()
        return name + site.run(f"batch wait {name}", code).stderr

    flags = "--each s3://test/inbox --out s3://test/inbox/done --cache --every @yearly --tz UTC --name night"
    assert "no object below" in site.run(f"batch run {flags} {COPY}").stderr
    failure = tick(code=1)
    assert "no object below" in failure, failure

    files = {f"{number:03}": str(number).encode() for number in range(510)}
    bucket.put("inbox/", files)
    retry = re.search("`phalanx (batch retry [^ ]*)", failure)
    assert retry, failure
    site.run(retry[1])
    site.run(retry[1].replace("retry", "wait"))

    # Neither new keys nor the results below the inputs invalidate the cache.
    site.store_keys(AWS_PAGER="less")
    changes = {"007": b"changed", "new": b"new"}
    bucket.put("inbox/", changes)
    transfers: list[str] = []
    Exchange.fault = lambda it: transfers.extend([it.key] * (it.command != "HEAD" and not it.query))
    summary = tick()

    assert sorted(transfers) == ["inbox/007", "inbox/done/007", "inbox/done/new", "inbox/new"], transfers
    assert "509 were already there" in summary and "replaced 1 different object" in summary, summary
    assert bucket.get("inbox/done/") == files | changes
    site.run("schedule rm night")


def expired_keys_hold_the_batch_until_they_are_replaced(site: Site) -> None:
    Exchange.fault = lambda it: it.command == "PUT" and not it.query and it.refuse(400, "ExpiredToken")
    site.run(f"batch run --name expired --detach --each s3://test/raw --out s3://test/expired {COPY}")
    wait_until(lambda: "ExpiredToken" in site.run("batch describe expired").stdout, "the reason is shown")
    assert site.describe("expired")["state"] == "running"

    def findings() -> str:
        return site.run("doctor", code=None).stdout

    wait_until(lambda: "Batch expired" in findings(), "the batch is a finding")
    assert "ExpiredToken" in findings()

    released = datetime.now(timezone.utc).replace(microsecond=0)
    Exchange.fault = None
    site.run("batch wait expired")
    assert datetime.fromisoformat(site.describe("expired")["finished"].replace("Z", "+00:00")) >= released
    assert bucket.get("expired/") == FILES
    wait_until(lambda: "Batch expired" not in findings(), "the finding is cleared")


def batch_that_cannot_list_is_a_finding(site: Site) -> None:
    site.run(
        f"batch run --each s3://test/raw --out s3://test/unlisted {COPY} --every @yearly --tz UTC --name outage"
    )
    Exchange.fault = lambda it: it.query.get("prefix") == ["raw/"] and it.refuse(503, "ServiceUnavailable")
    name = site.run("schedule run outage").stdout.strip()
    wait_until(lambda: "ServiceUnavailable" in site.run("doctor", code=None).stdout, "the batch is a finding")

    Exchange.fault = None
    site.run(f"batch wait {name}")
    site.run("schedule rm outage")
    assert bucket.get("unlisted/") == FILES


def slow_upload_does_not_replace_the_result_of_a_later_run(site: Site) -> None:
    is_uploading = threading.Event()
    is_overtaken = threading.Event()

    def delay_old_results(exchange: Exchange) -> None:
        if exchange.command == "PUT" and exchange.body == b"old\n":
            is_uploading.set()
            is_overtaken.wait()

    def run(text: str) -> str:
        script = f"""'for name in a b; do echo {text} > "$outdir/$name"; done'"""
        flags = "--every @yearly --tz UTC --name overlap --overlap allow --range 1..1"
        site.run(f"batch run {flags} --out s3://test/overlap --script {script}")
        return site.run("schedule run overlap").stdout.strip()

    Exchange.fault = delay_old_results
    earlier = run("old")
    wait_until(is_uploading.is_set, "the earlier run uploads")
    site.run(f"batch wait {run('new')}")
    is_overtaken.set()

    assert "later" in site.run(f"batch wait {earlier}", code=1).stderr
    assert bucket.get("overlap/") == {"a": b"new\n", "b": b"new\n"}
    site.run("schedule rm overlap")


def retry_keeps_an_old_result_that_a_later_batch_has_confirmed(site: Site) -> None:
    day = Path("jobs/day").resolve()
    out = Path("jobs/confirmed").resolve()
    script = f"""--script 'grep -v fails {day} > "$outdir/$item"'"""

    for name, place in [("old-s3", "--out s3://test/confirmed"), ("old-in-place", f"--in-place --out {out}")]:
        for text, flags, code in [
            ("sunday", "--range 1..2", 0),
            ("fails", f"--range 1..2 --name {name}", 1),
            ("sunday", "--range 2..3", 0),
        ]:
            day.write_text(f"{text}\n")
            site.run(f"batch run {flags} {place} {script}", code)

        day.write_text("monday\n")
        site.run(f"batch retry {name}")
        messages = site.run(f"batch wait {name}", code=1).stderr
        assert 'cannot save "2"' in messages, messages

    expected = {"1": b"monday\n", "2": b"sunday\n", "3": b"sunday\n"}
    assert bucket.get("confirmed/") == expected
    assert {name: (out / name).read_bytes() for name in expected} == expected


def retry_keeps_only_the_files_that_are_newer_than_its_batch(site: Site) -> None:
    day = Path("jobs/day").resolve()
    out = Path("jobs/shards").resolve()
    script = f"""--script 'grep -v "fails $item" {day} > "$outdir/$item"'"""

    def run(text: str, flags: str, code: int = 0) -> None:
        day.write_text(text)
        site.run(f"batch run {flags} {script}", code)

    for name, place, later_place in [
        ("shard-s3", "--out s3://test/shards", "--out s3://test/shards"),
        ("shard-in-place", f"--in-place --out {out}", f"--out {out}"),
    ]:
        run("sunday\n", f"--range 1..2 {place}")
        run("fails 1, fails 2\n", f"--range 1..2 {place} --name {name}", code=1)
        run("tuesday\n", f"--range 2..3 {later_place}")

        day.write_text("monday\n")
        site.run(f"batch retry {name}")
        messages = site.run(f"batch wait {name}", code=1).stderr
        assert 'cannot save "2"' in messages, messages

    expected = {"1": b"monday\n", "2": b"tuesday\n", "3": b"tuesday\n"}
    assert bucket.get("shards/") == expected == {name: (out / name).read_bytes() for name in expected}


def pipeline_and_http_request_take_urls(site: Site) -> None:
    steps = {
        "copy": {"each": "s3://test/raw", "exclude": ["sub/"], "script": 'cat "$in" > "$out"'},
        "twice": {"each": "copy", "script": 'cat "$in" "$in" > "$out"'},
    }
    token = json.loads(site.run("token create web --role admin -o json").stdout)["token"]
    body = json.dumps({"name": "web", "edition": 2027, "out": "s3://test/web", "steps": steps}).encode()
    headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
    urlopen(Request("http://127.0.0.1:7070/v1/batch", body, headers)).close()
    site.run("batch wait web")
    assert bucket.get("web/") == {"copy/a": b"1", "twice/a": b"11"}

    Path("web.toml").write_text(site.run("batch show web").stdout)
    site.run("batch run -f web.toml --name file --out s3://test/file")
    assert bucket.get("file/") == bucket.get("web/")


def main() -> None:
    site = Site()
    bucket.put("raw/", FILES)
    for check in [
        mistakes_are_reported_before_any_item_runs,
        keys_that_may_only_read_are_refused_for_results,
        items_get_the_keys_only_on_request,
        key_that_is_no_file_name_fails_its_item,
        result_without_a_key_of_its_own_fails_the_batch,
        schedule_runs_only_new_and_changed_objects,
        expired_keys_hold_the_batch_until_they_are_replaced,
        batch_that_cannot_list_is_a_finding,
        slow_upload_does_not_replace_the_result_of_a_later_run,
        retry_keeps_an_old_result_that_a_later_batch_has_confirmed,
        retry_keeps_only_the_files_that_are_newer_than_its_batch,
        pipeline_and_http_request_take_urls,
    ]:
        if check.__name__ in sys.argv[1:] or not sys.argv[1:]:
            print(check.__name__, flush=True)
            Exchange.fault = None
            check(site)


if __name__ == "__main__":
    main()
