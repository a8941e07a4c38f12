"""Checks local runs against the documented behavior of providers. The proxy adds the rules that MinIO lacks."""

from __future__ import annotations

import base64
import gzip
import hashlib
import json
import os
import re
import subprocess
import sys
import threading
import zlib
from pathlib import Path
from random import Random

import bucket
from harness import PROXY, Exchange, phalanx, start_proxy, wait_until

SMALL = {"a": b"1", "sub/b": b"22"}
# The large object needs two parts.
MIXED = {"small": b"1", "large": Random(1).randbytes(9 << 20)}

NO_KEYS = {"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": ""}
UNSIGNED = NO_KEYS | {"AWS_SKIP_SIGNATURE": "true"}
STARTS = Path("starts").resolve()


def copy(each: str, out: str, flags: str = "", code: int | None = 0, **variables: str) -> str:
    """Copies the objects below one prefix to another, and returns the messages of the run."""
    STARTS.write_text("")
    each, out = (url if "://" in url else f"s3://test/{url}" for url in (each, out))
    script = f"""'echo >> {STARTS}; cat "$in" > "$out"'"""
    line = f"batch run --local --each {each} --out {out} {flags} --untracked {STARTS} --script {script}"
    return phalanx(line, code, "", **variables).stderr


def started_items() -> int:
    return len(STARTS.read_text())


def assert_refused(each: str, out: str, expected: str, **variables: str) -> None:
    messages = copy(each, out, "", 2, **variables)
    assert expected in messages and started_items() == 0, messages


def curl(key: str, *options: str) -> str:
    """Sends a request directly to MinIO. Unlike `bucket.request`, this can send and show headers."""
    keys = f"{os.environ['AWS_ACCESS_KEY_ID']}:{os.environ['AWS_SECRET_ACCESS_KEY']}"
    signing = [
        "--aws-sigv4",
        "aws:amz:us-east-1:s3",
        "-u",
        keys,
        "-H",
        "x-amz-content-sha256: UNSIGNED-PAYLOAD",
    ]
    url = f"{os.environ['AWS_ENDPOINT_URL']}/test/{key}"
    return subprocess.check_output(["curl", "-fsS", *signing, *options, url], text=True)


def headers_of(key: str) -> dict[str, str]:
    return {name.lower(): value for name, value in re.findall("(?m)^(.+?): (.*)$", curl(key, "-I"))}


def set_policy(*statements: dict[str, object]) -> None:
    """Sets the bucket's policy. MinIO exempts the test's own keys, so it affects only unsigned requests."""
    scope = {"Principal": "*", "Resource": ["arn:aws:s3:::test", "arn:aws:s3:::test/*"]}
    policy = {"Version": "2012-10-17", "Statement": [scope | statement for statement in statements]}
    bucket.request("PUT", query={"policy": ""}, body=json.dumps(policy).encode())


def creates_object(exchange: Exchange) -> bool:
    """Returns whether the request is PutObject or CreateMultipartUpload."""
    if exchange.command == "PUT":
        return not exchange.query
    return exchange.command == "POST" and "uploads" in exchange.query


def is_download(exchange: Exchange) -> bool:
    return exchange.command == "GET" and not exchange.query


def uploads_have_the_checksum_that_object_lock_requires() -> None:
    def require_checksum(exchange: Exchange) -> bool:
        expected = base64.b64encode(hashlib.md5(exchange.body).digest()).decode()
        is_missing = exchange.command == "PUT" and exchange.headers["content-md5"] != expected
        return is_missing and exchange.refuse(400, "InvalidRequest")

    Exchange.fault = require_checksum
    copy("mixed", "locked")
    assert bucket.get("locked/") == MIXED
    assert headers_of("locked/large")["etag"].endswith('-2"')


def download_with_a_changed_byte_is_refused() -> None:
    def corrupt(exchange: Exchange) -> bool:
        if not is_download(exchange):
            return False
        status, body, headers = exchange.forward()

        # The ETag of a multipart object is no hash of its bytes. Amazon S3 sends a checksum on request.
        if exchange.key == "mixed/large" and exchange.headers["x-amz-checksum-mode"] == "ENABLED":
            headers["etag"] = headers["etag"][:-1] + '-2"'
            headers["x-amz-checksum-crc32"] = base64.b64encode(zlib.crc32(body).to_bytes(4, "big")).decode()
        return exchange.respond(status, body[:-1] + bytes([body[-1] ^ flipped_bits]), headers)

    Exchange.fault = corrupt
    flipped_bits = 1
    messages = copy("mixed", "corrupt", code=1)
    assert "checksum" in messages and started_items() == 0, messages
    assert not bucket.keys("corrupt/")

    copy("small", "unchecked", AWS_RESPONSE_CHECKSUM_VALIDATION="when_required")
    assert bucket.get("unchecked/") == {"a": b"0", "sub/b": b"23"}

    flipped_bits = 0
    copy("mixed", "corrupt")
    assert bucket.get("corrupt/") == MIXED


def policy_may_demand_an_encryption_header() -> None:
    def demand(header: str, value: str) -> None:
        def check(exchange: Exchange) -> bool:
            if creates_object(exchange):
                return exchange.headers[header] != value and exchange.refuse(403, "AccessDenied")
            return header in exchange.headers and exchange.refuse(400, "InvalidArgument")

        Exchange.fault = check

    demand("x-amz-server-side-encryption", "AES256")
    assert_refused("mixed", "aes", "AWS_SERVER_SIDE_ENCRYPTION")
    copy("mixed", "aes", AWS_SERVER_SIDE_ENCRYPTION="AES256")

    demand("x-amz-server-side-encryption-aws-kms-key-id", "lab-key")
    assert_refused("aes", "kms", "kms:GenerateDataKey", AWS_SERVER_SIDE_ENCRYPTION="AES256")
    copy("aes", "kms", AWS_SSE_KMS_KEY_ID="lab-key")
    assert {headers_of(f"kms/{name}")["x-amz-server-side-encryption"] for name in MIXED} == {"aws:kms"}
    assert bucket.open_uploads("kms/phalanx-check") == 0

    # The ETag of such an object looks like an MD5 hash, but is none.
    Exchange.fault = None
    copy("kms", "decrypted")
    assert bucket.get("decrypted/") == MIXED


def real_policy_gets_the_encryption_header_with_each_part() -> None:
    # Unlike Amazon S3, MinIO applies the condition to the parts of an upload too.
    condition = {"Null": {"s3:x-amz-server-side-encryption": [True]}}
    set_policy(
        {"Effect": "Allow", "Action": "s3:*"},
        {"Effect": "Deny", "Action": "s3:PutObject", "Condition": condition},
    )

    assert_refused("mixed", "policy", "AccessDenied", **UNSIGNED)
    copy("mixed", "policy", "", 0, AWS_SERVER_SIDE_ENCRYPTION="AES256", **UNSIGNED)
    assert bucket.get("policy/") == MIXED


def input_and_output_may_be_in_two_regions() -> None:
    def require_region(exchange: Exchange) -> bool:
        region = "eu-west-3" if exchange.path.startswith("/far") else "ap-south-1"
        if f"/{region}/s3/" in exchange.headers["authorization"]:
            return False

        # Amazon S3 gives either answer, depending on the endpoint.
        if region == "eu-west-3":
            body = b"<Error><Code>PermanentRedirect</Code></Error>"
            return exchange.respond(301, body, {"x-amz-bucket-region": region})
        body = f"<Error><Code>AuthorizationHeaderMalformed</Code><Region>{region}</Region></Error>".encode()
        return exchange.respond(400, body)

    Exchange.fault = require_region
    copy("s3://far/raw", "regions")
    assert bucket.get("regions/") == {"a": b"far"}


def gzip_object_is_read_as_stored() -> None:
    files = {"log": gzip.compress(b"line\n" * 1_000)}
    bucket.put("gzip/", files)

    def transcode(exchange: Exchange) -> bool:
        """Google Cloud Storage decompresses the object and omits its length, unless the client accepts gzip."""
        if not is_download(exchange):
            return False
        status, body, headers = exchange.forward()
        if "gzip" in exchange.headers.get("accept-encoding", ""):
            return exchange.respond(status, body, headers | {"content-encoding": "gzip"})

        exchange.send_response_only(status)
        exchange.send_header("etag", f"W/{headers['etag']}")
        exchange.end_headers()
        exchange.wfile.write(gzip.decompress(body))
        exchange.close_connection = True
        return True

    Exchange.fault = transcode
    copy("gzip", "gzip-copy")
    assert bucket.get("gzip-copy/") == files


def cache_works_with_weak_and_empty_etags() -> None:
    def rewrite(exchange: Exchange) -> bool:
        status, body, headers = exchange.forward()
        if "list-type" in exchange.query:
            if kind == "empty":
                body = re.sub(b"<ETag>.*?</ETag>", b"<ETag></ETag>", body)
            body = re.sub(b"(?<=<LastModified>)[^<]*", b"2021-01-01T00:00:0%d.250Z" % version, body)
            return exchange.respond(status, body)

        if "etag" in headers:
            headers["etag"] = f"W/{headers['etag']}" if kind == "weak" else '""'
            headers["last-modified"] = f"Fri, 01 Jan 2021 00:00:0{version} GMT"
            headers["date"] = "Fri, 01 Jan 2021 00:00:03 GMT"
        return exchange.respond(status, body, headers)

    Exchange.fault = rewrite
    for kind in ("weak", "empty"):
        # The third version is of the current second, so another change could keep its time.
        for version, expected_starts in [(1, 1), (1, 0), (2, 1), (3, 1), (3, int(kind == "empty"))]:
            files = {"a": b"version %d" % version}
            bucket.put(f"{kind}/", files)
            messages = copy(kind, f"{kind}-copy", "--cache")
            assert started_items() == expected_starts, f"{kind}, version {version}: {messages}"
            assert bucket.get(f"{kind}-copy/") == files


def object_without_an_etag_may_change_within_its_second() -> None:
    def stop_the_clock(exchange: Exchange) -> bool:
        status, body, headers = exchange.forward()
        if "list-type" in exchange.query:
            body = re.sub(b"<ETag>.*?</ETag>", b"", body)
            return exchange.respond(
                status, re.sub(b"(?<=<LastModified>)[^<]*", b"2020-01-01T00:00:00Z", body)
            )

        now = "Wed, 01 Jan 2020 00:00:00 GMT"
        return exchange.respond(status, body, headers | {"etag": '""', "last-modified": now, "date": now})

    Exchange.fault = stop_the_clock
    for files in [{"a": b"1"}, {"a": b"2"}]:
        bucket.put("fresh/", files)
        copy("fresh", "fresh-copy", "--cache")
        assert bucket.get("fresh-copy/") == files


def results_have_the_content_type_of_their_extension() -> None:
    bucket.put("typed/", {"page.html": b"<p>", "photo.JPG": b"", "film.mp4": MIXED["large"], "plain": b""})
    copy("typed", "typed-copy")

    for name, expected in [
        ("page.html", "text/html"),
        ("photo.JPG", "image/jpeg"),
        ("film.mp4", "video/mp4"),
        ("plain", "/octet-stream"),
    ]:
        assert headers_of(f"typed-copy/{name}")["content-type"].endswith(expected), name


def public_bucket_needs_no_keys() -> None:
    set_policy({"Effect": "Allow", "Action": ["s3:ListBucket", "s3:GetObject"]})

    assert_refused("small", "public", "AWS_SKIP_SIGNATURE=true", **NO_KEYS)
    assert_refused("small", "public", "AWS_SKIP_SIGNATURE is set", **UNSIGNED)
    phalanx("batch run --local --each s3://test/small --out public -- cp {in} {out}", 0, "", **UNSIGNED)
    assert {name: Path("public", name).read_bytes() for name in SMALL} == SMALL


def requester_pays_only_on_request() -> None:
    def require_payer(exchange: Exchange) -> bool:
        is_signed = "x-amz-request-payer" in exchange.headers["authorization"]
        pays = is_signed and exchange.headers["x-amz-request-payer"] == "requester"
        return not pays and exchange.refuse(403, "AccessDenied")

    Exchange.fault = require_payer
    messages = phalanx("batch run --local --each s3://test/mixed -- wc {in}", code=2).stderr
    assert "AWS_REQUEST_PAYER=requester" in messages, messages
    assert_refused("mixed", "paid", "AWS_REQUEST_PAYER=requester")

    copy("mixed", "paid", AWS_REQUEST_PAYER="requester")
    assert bucket.get("paid/") == MIXED


def profile_supplies_the_keys_the_endpoint_and_the_region() -> None:
    directory = Path.home() / ".aws"
    directory.mkdir()
    (directory / "config").write_text(f"[profile lab]\nregion = eu-north-1\nendpoint_url = {PROXY}\n")
    keys = "".join(f"{name.lower()} = {os.environ[name]}\n" for name in NO_KEYS)
    (directory / "credentials").write_text(f"[lab]\n{keys}")

    Exchange.fault = lambda it: "/eu-north-1/" not in it.headers["authorization"] and it.refuse(403, "Region")
    selection = {"AWS_PROFILE": "lab", "AWS_ENDPOINT_URL": "", "AWS_DEFAULT_REGION": ""}
    copy("small", "profile", "", 0, **selection, **NO_KEYS)
    assert bucket.get("profile/") == SMALL

    # `aws configure export-credentials` sets only the keys.
    copy("small", "exported", "", 0, **selection)
    assert bucket.get("exported/") == SMALL
    assert_refused("small", "profile", "the profile typo", AWS_PROFILE="typo", **NO_KEYS)


def directory_bucket_is_refused() -> None:
    assert_refused("s3://lab--use1-az4--x-s3/raw", "express", "is a directory bucket")
    assert_refused("small", "s3://lab--use1-az4--x-s3/out", "is a directory bucket")


def hide_open_uploads(exchange: Exchange) -> bool:
    """Keeps an upload that succeeds from cleaning up after earlier ones."""
    is_listing = exchange.command == "GET" and "uploads" in exchange.query
    return is_listing and exchange.refuse(403, "AccessDenied")


def refused_multipart_uploads_are_aborted() -> None:
    # The first upload fails at a part, and the second at its completion.
    uploads: list[str] = []

    def refuse(exchange: Exchange) -> bool:
        if exchange.key != "aborted/large" or "uploadId" not in exchange.query:
            return False
        if exchange.query.get("partNumber") == ["2"]:
            uploads.extend(exchange.query["uploadId"])
            return len(uploads) == 1 and exchange.refuse(403, "AccessDenied")
        return exchange.command == "POST" and len(uploads) == 2 and exchange.refuse(403, "AccessDenied")

    Exchange.fault = lambda it: refuse(it) or hide_open_uploads(it)
    copy("mixed", "aborted")
    assert len(uploads) == 3 and bucket.get("aborted/") == MIXED
    assert bucket.open_uploads("aborted/large") == 0


def refusal_of_another_file_leaves_no_upload_open() -> None:
    has_part = threading.Event()
    has_refused = threading.Event()

    def refuse_during_a_part(exchange: Exchange) -> bool:
        if exchange.key == "beside/large" and "partNumber" in exchange.query:
            has_part.set()
            wait_until(has_refused.is_set, "the small file is refused")
        elif exchange.key == "beside/small" and exchange.command == "PUT" and not has_refused.is_set():
            wait_until(has_part.is_set, "a part of the large file arrives")
            exchange.refuse(403, "AccessDenied")
            has_refused.set()
            return True
        return hide_open_uploads(exchange)

    Exchange.fault = refuse_during_a_part
    script = """'head -c 30M /dev/zero > "$outdir/large"; echo "$item" > "$outdir/small"'"""
    phalanx(f"batch run --local --range 1..1 --out s3://test/beside --script {script}")
    assert has_refused.is_set() and bucket.keys("beside/") == ["beside/large", "beside/small"]
    assert bucket.open_uploads("beside/large") == 0


def edited_object_is_not_taken_for_the_result() -> None:
    copy("mixed", "edited")
    assert "2 were already there" in copy("mixed", "edited", "--strict")

    edited = {name: b"x" + data[1:] for name, data in MIXED.items()}
    for name, data in edited.items():
        Path("body").write_bytes(data)
        headers = headers_of(f"edited/{name}").items()
        metadata = [f"-H{header}: {value}" for header, value in headers if header.startswith("x-amz-meta-")]
        assert metadata
        curl(f"edited/{name}", "-T", "body", *metadata)

    messages = copy("mixed", "edited", "--strict", code=1)
    assert "already there" not in messages and bucket.get("edited/") == edited, messages

    messages = copy("mixed", "edited", "--cache --refresh")
    assert "already there" not in messages and bucket.get("edited/") == MIXED, messages


def no_item_starts_while_the_keys_are_expired() -> None:
    gate = Path("gate").resolve()
    os.mkfifo(gate)
    started_by_try: list[int] = []

    # The tries to upload the first result serve as the clock. The second item holds the only slot until the sixth, by
    # which the upload is late. The seventh comes seconds later, and succeeds.
    def refuse(exchange: Exchange) -> bool:
        if exchange.command != "PUT" or exchange.key != "expired/1":
            return False
        started_by_try.append(started_items())
        if len(started_by_try) == 6:
            gate.write_text("")
        return len(started_by_try) < 7 and exchange.refuse(400, "ExpiredToken")

    Exchange.fault = refuse
    STARTS.write_text("")
    script = f"""'echo >> {STARTS}; [ "$item" != 2 ] || cat {gate}; echo > "$out"'"""
    messages = phalanx(
        f"batch run --local -j 1 --range 1..25 --out s3://test/expired --script {script}"
    ).stderr

    assert started_by_try[-1] == 2, started_by_try
    assert started_items() == len(bucket.keys("expired/")) == 25
    assert "ExpiredToken" in messages and "batch resume" not in messages, messages


def unsaved_result_does_not_hold_the_others_back() -> None:
    bucket.put("taken/", {"1": b"mine"})

    # The last item waits until the run has freed the files of all others.
    script = """'
        [ "$item" != 4 ] || while find "$TMPDIR_OF_RUN" -type f -size 3000000c | grep -q .; do sleep 0.05; done
        head -c 3000000 /dev/zero > "$out"'"""
    flags = f"--local --strict -j 1 --range 1..4 --timeout 60s --env TMPDIR_OF_RUN={os.environ['TMPDIR']}"
    messages = phalanx(f"batch run {flags} --out s3://test/taken --script {script}", code=1).stderr

    assert 'cannot save "1"' in messages and len(bucket.keys("taken/")) == 4, messages


def main() -> None:
    start_proxy()
    bucket.put("small/", SMALL)
    bucket.put("mixed/", MIXED)
    for check in [
        uploads_have_the_checksum_that_object_lock_requires,
        download_with_a_changed_byte_is_refused,
        policy_may_demand_an_encryption_header,
        real_policy_gets_the_encryption_header_with_each_part,
        input_and_output_may_be_in_two_regions,
        gzip_object_is_read_as_stored,
        cache_works_with_weak_and_empty_etags,
        object_without_an_etag_may_change_within_its_second,
        results_have_the_content_type_of_their_extension,
        public_bucket_needs_no_keys,
        requester_pays_only_on_request,
        profile_supplies_the_keys_the_endpoint_and_the_region,
        directory_bucket_is_refused,
        refused_multipart_uploads_are_aborted,
        refusal_of_another_file_leaves_no_upload_open,
        edited_object_is_not_taken_for_the_result,
        no_item_starts_while_the_keys_are_expired,
        unsaved_result_does_not_hold_the_others_back,
    ]:
        if check.__name__ in sys.argv[1:] or not sys.argv[1:]:
            print(check.__name__, flush=True)
            Exchange.fault = None
            check()


if __name__ == "__main__":
    main()
