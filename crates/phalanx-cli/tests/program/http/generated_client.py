"""Operates a cluster through the client that was generated from its OpenAPI document.

    generated_client.py URL TOKEN
"""

import importlib
import sys
from pathlib import Path
from types import ModuleType


def generated(name: str) -> ModuleType:
    """Imports a module of the client, which exists only while the test runs."""
    return importlib.import_module(f"phalanx_client.{name}")


def main(url: str, token: str) -> None:
    client = generated("client").AuthenticatedClient(url, token, httpx_args={"trust_env": False})
    with Path("web.toml").open("rb") as file:
        job = generated("api.default.apply_job").sync(client=client, body=generated("types").File(file))
    print(job.name, job.version)
    for node in generated("api.default.list_nodes").sync(client=client, limit=10).nodes:
        print(node.node, node.role, node.worker.status)
    print(generated("api.default.describe_job").sync(client=client, name="web").name)
    status = generated("api.default.get_status").sync(client=client)
    print(status.role, status.majority)


if __name__ == "__main__":
    main(*sys.argv[1:])
