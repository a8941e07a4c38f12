"""A small S3 client for the bucket `test` at AWS_ENDPOINT_URL. It shares no code with the program under test."""

from __future__ import annotations

import hashlib
import hmac
import os
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPResponse
from urllib.parse import quote, unquote_plus, urlsplit
from urllib.request import Request, urlopen
from xml.etree import ElementTree


def request(
    method: str, key: str = "", query: dict[str, str] | None = None, body: bytes | None = None
) -> bytes:
    with send(method, key, query, body) as response:
        return response.read()


def send(
    method: str, key: str = "", query: dict[str, str] | None = None, body: bytes | None = None
) -> HTTPResponse:
    endpoint = os.environ["AWS_ENDPOINT_URL"]
    path = quote(f"/test/{key}")
    parameters = "&".join(f"{name}={quote(value, safe='')}" for name, value in sorted((query or {}).items()))
    now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    headers = {
        "host": urlsplit(endpoint).netloc,
        "x-amz-content-sha256": "UNSIGNED-PAYLOAD",
        "x-amz-date": now,
    }

    names = ";".join(headers)
    lines = [f"{name}:{value}" for name, value in headers.items()]
    canonical = "\n".join([method, path, parameters, *lines, "", names, "UNSIGNED-PAYLOAD"])
    scope = f"{now[:8]}/us-east-1/s3/aws4_request"
    text = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256(canonical.encode()).hexdigest()])

    signature = f"AWS4{os.environ['AWS_SECRET_ACCESS_KEY']}".encode()
    for part in [*scope.split("/"), text]:
        signature = hmac.digest(signature, part.encode(), "sha256")
    credential = f"{os.environ['AWS_ACCESS_KEY_ID']}/{scope}"
    headers["authorization"] = (
        f"AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders={names}, Signature={signature.hex()}"
    )

    response: HTTPResponse = urlopen(Request(f"{endpoint}{path}?{parameters}", body, headers, method=method))
    return response


def put(prefix: str, files: dict[str, bytes]) -> None:
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda name: request("PUT", prefix + name, body=files[name]), files))


def keys(prefix: str) -> list[str]:
    found: list[str] = []
    query = {"list-type": "2", "encoding-type": "url", "prefix": prefix}
    while True:
        page = ElementTree.fromstring(request("GET", query=query))
        found += [unquote_plus(key.text or "") for key in page.findall("{*}Contents/{*}Key")]
        token = page.findtext("{*}NextContinuationToken")
        if not token:
            return found
        query["continuation-token"] = token


def get(prefix: str) -> dict[str, bytes]:
    """Returns the objects below a prefix, by their keys without it."""
    with ThreadPoolExecutor(8) as pool:
        return dict(pool.map(lambda key: (key[len(prefix) :], request("GET", key)), keys(prefix)))


def open_uploads(key: str) -> int:
    """Returns the number of unfinished multipart uploads of an object."""
    page = ElementTree.fromstring(request("GET", query={"uploads": "", "prefix": key}))
    return len(page.findall("{*}Upload"))
