"""Checks that the objects in the bucket are exact after each kind of fault."""

from __future__ import annotations

import itertools
import sys
import threading
from collections.abc import Callable
from random import Random

import bucket
from harness import Exchange, Site, wait_until

RANDOM = Random(1)
FILES = {f"{number}": RANDOM.randbytes(number * 4_000) for number in range(40)} | {
    "large +": RANDOM.randbytes(20 << 20)
}

# Each attempt has its own output, so that only the recorded one can match.
SCRIPT = """--lost-after 3s --script '{ cat "$in"; head -c 8 /dev/urandom; } > "$out"'"""


def submit(site: Site, name: str, flags: str = "--each s3://test/raw") -> None:
    site.run(f"batch run --detach --name {name} {flags} --out s3://test/{name} {SCRIPT}")


def verify(site: Site, name: str, inputs: dict[str, bytes] = FILES) -> None:
    site.run(f"batch wait {name}")
    site.run(f"batch get {name} recorded/{name}")

    objects = bucket.get(f"{name}/")
    assert {key: data[:-8] for key, data in objects.items()} == inputs
    for key, data in objects.items():
        with open(f"recorded/{name}/{key}", "rb") as recorded:
            assert recorded.read() == data, key
    assert bucket.open_uploads(f"{name}/large +") == 0


def interrupt(
    site: Site, name: str, is_moment: Callable[[Exchange], bool], action: Callable[[], None]
) -> None:
    """Runs a batch, and holds the first request that `is_moment` accepts until `action` has ended."""
    has_come = threading.Event()
    has_ended = threading.Event()

    def hold(exchange: Exchange) -> None:
        if is_moment(exchange):
            has_come.set()
            has_ended.wait()

    Exchange.fault = hold
    submit(site, name)
    wait_until(has_come.is_set, f"the moment of {name}")
    action()
    has_ended.set()
    verify(site, name)


def is_download(exchange: Exchange) -> bool:
    return exchange.key == "raw/20"


def is_second_part(exchange: Exchange) -> bool:
    return exchange.query.get("partNumber") == ["2"]


def workers_are_killed(site: Site) -> None:
    def restart_workers() -> None:
        for name in ("w1", "w2"):
            site.kill(name)
            site.start(name)

    interrupt(site, "worker-down", is_download, restart_workers)
    interrupt(site, "worker-up", is_second_part, restart_workers)


def scheduler_is_killed(site: Site) -> None:
    for name, is_moment in [("scheduler-down", is_download), ("scheduler-up", is_second_part)]:
        killed: list[str] = []

        def kill(name: str = name, killed: list[str] = killed) -> None:
            killed.append(site.describe(name)["scheduler"])
            site.kill(killed[0])

        interrupt(site, name, is_moment, kill)
        site.start(killed[0])
        site.await_nodes()


def server_restarts(site: Site) -> None:
    interrupt(site, "server-down", is_download, site.restart_server)
    interrupt(site, "server-up", is_second_part, site.restart_server)


def responses_fail(site: Site) -> None:
    counter = itertools.count()
    completions = itertools.count()

    def fault(exchange: Exchange) -> bool:
        if exchange.command == "POST" and "uploadId" in exchange.query and next(completions) == 0:
            return exchange.refuse(200, "InternalError")
        match next(counter) % 7:
            case 0 | 1:
                return exchange.refuse(503, "SlowDown")
            case 2:
                # The server has acted, and the client gets half of its response.
                status, body, headers = exchange.forward()
                return exchange.respond(
                    status, body[: len(body) // 2], {"content-length": str(len(body)), **headers}
                )
        return False

    Exchange.fault = fault
    submit(site, "flaky")
    verify(site, "flaky")


def objects_are_replaced(site: Site) -> None:
    old = {"listed": b"old" * 9_000, "half-read": b"old" * 900_000}
    new = {key: b"newer" * 700_000 for key in old}
    bucket.put("moving/", old)
    pending = set(old)

    def replace(exchange: Exchange) -> bool:
        key = exchange.key.removeprefix("moving/")
        if key not in pending:
            return False
        pending.remove(key)

        status, body, headers = exchange.forward()
        bucket.put("moving/", {key: new[key]})
        return key == "half-read" and exchange.respond(status, body[:1_000_000], headers)

    Exchange.fault = replace
    submit(site, "replaced", "--cache --each s3://test/moving")
    verify(site, "replaced", new)

    # The results of the new versions must not be cached as those of the listed ones.
    bucket.put("moving/", old)
    submit(site, "restored", "--cache --each s3://test/moving")
    verify(site, "restored", old)


def main() -> None:
    site = Site()
    bucket.put("raw/", FILES)
    for check in [
        responses_fail,
        objects_are_replaced,
        server_restarts,
        workers_are_killed,
        scheduler_is_killed,
    ]:
        if check.__name__ in sys.argv[1:] or not sys.argv[1:]:
            print(check.__name__, flush=True)
            check(site)


if __name__ == "__main__":
    main()
