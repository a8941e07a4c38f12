"""Checks a test cluster against its OpenAPI document with schemathesis. The check changes the cluster.

    conformance.py STAGE URL ADMIN_TOKEN LISTEN_ADDRESS

Run the stages in this order, in one directory:

    populate   Sends valid requests, because random ones rarely succeed. Each is sent with the role that the
               document names, and must get a successful response that matches its schema. Their values
               seed the fuzzer.
    apart      Fuzzes the routes that could revoke the fuzzer's token or stop the worker.
    coverage   Sends boundary values to the other routes.
    fuzzing    Sends random values to the other routes.
    stop       Stops the cluster.
"""

import importlib
import json
import re
import subprocess
import sys
import time
import urllib.parse
import urllib.request
from pathlib import Path
from typing import Any

JOB = '{"name": "web", "count": 1, "process": {"program": "sleep", "arguments": ["%s"]}}'
TASK = '{"node": "control-1", "command": ["sleep", "600"], "stdin": true}'

# One request per line: the method, the path and the body. {key} is that key of an earlier response.
POPULATE = f"""
PUT /job {JOB % 600}
PUT /job {JOB % 601}
POST /batch {{"name": "done", "range": "1..2", "command": ["echo", "{{}}"]}}
GET /batch/wait?name=done
POST /batch {{"name": "queue", "open": true, "command": ["echo", "{{}}"]}}
PUT /schedule {{"name": "yearly", "every": "0 0 1 1 *", "items": ["a"], "command": ["echo", "{{}}"]}}
PUT /data/set?set=photos&replicas=1
PUT /data?name=photos/2026/cat meow
PUT /kv/key?node=control-1&key=colour blue
POST /topics/publish?topic=a/1&retain=true on
PUT /topics/rule?filter=a/%23&user=board&subscribe=true
POST /task/run {TASK}
"""

USE = f"""
GET /status
GET /discovery
GET /findings
GET /overview
GET /metrics?node=control-1
GET /whoami
GET /nodes?limit=1&where=core
GET /node?name=worker-1
GET /explain?class=process/1
GET /jobs
GET /job?name=web
GET /job/file?name=web
GET /job/history?name=web
GET /job/update?name=web
POST /job/diff {JOB % 602}
POST /job/rollback?name=web
POST /job/scale?name=web&to=2
POST /job/restart?name=web
POST /job/stop?name=web
POST /job/start?name=web
GET /task?task={{task}}
POST /task/write?task={{task}} hello
POST /task/signal?task={{task}}&signal=CONT
POST /task/stop?task={{task}}&grace=1s
POST /task/run {TASK}
POST /task/kill?task={{task}}
GET /tasks?all=true
GET /batches
GET /batch/cache
DELETE /batch/cache
DELETE /batch/cache?all=true
GET /batch?name=done
GET /batch/results?name=done
GET /batch/timeline?name=done
GET /batch/items?name=done
GET /batch/live?name=done&item=1
GET /resources
GET /batch/logs?name=done&item=1
GET /batch/output?name=done&item=1
POST /batch/retry?name=done
POST /batch/add {{"name": "queue", "items": ["a"]}}
POST /batch/set?name=queue&priority=-1&max_running=2&needs=cores%3D0.5&timeout=1h
POST /batch/pause?name=queue
POST /batch/resume?name=queue
POST /batch/close?name=queue
POST /batch {{"name": "steps", "steps": {{"a": {{"command": ["sleep", "600"]}}}}}}
GET /batch?name=steps
POST /batch/items/cancel?name=steps:a&item=1
POST /batch/items/retry?name=steps:a&item=1
POST /batch/cancel?name=steps
POST /schedule/run?name=yearly
POST /schedule/pause?name=yearly
POST /schedule/resume?name=yearly
PUT /vault/secret?name=token hunter2
GET /vault
DELETE /vault/secret?name=token
GET /schedules
GET /schedule?name=yearly
GET /data
GET /data?place=photos&delimiter=/
GET /data?place=photos/2026
GET /data/object?name=photos/2026/cat
GET /data/history?name=photos/2026/cat
GET /data/health?set=photos
GET /data/orphans
POST /data/scrub?set=photos
GET /kv/keys?node=control-1
GET /kv/key?node=control-1&key=colour
GET /topics
GET /topics/retained?filter=a/%23
GET /topics/rules
POST /topics/rules/import pattern read status/%c
GET /mqtt/clients
GET /mqtt/accounts
PUT /mqtt/revocation?client=stolen
GET /mqtt/revocations
DELETE /mqtt/revocation?client=stolen
POST /mqtt/client/password?client=lamp
POST /mqtt/user/password?user=board
POST /mqtt/accounts/import board:$argon2id$v=19$m=64,t=1,p=1$+8dy1wgh10/8IYVO3GmH0A$H8aySKjVtFtu7+CmDWWRMEtm65yyNEy47bRySmjVYR0
GET /mqtt/accounts
DELETE /mqtt/account?user=board
POST /topics/rules/import pattern read plant/%u
PUT /mqtt/revocation?client=lost
GET /mqtt/revocations
DELETE /mqtt/revocation?client=lost
POST /cluster/publish?name=hello world
POST /cluster/join?address={{listen}}
POST /node/label?name=worker-1&change=edge
POST /node/standby?name=worker-1
POST /node/ready?name=worker-1
POST /node/drain?name=worker-1&deadline=1s
GET /node/progress?name=worker-1
GET /node/wait?name=worker-1
POST /operator/invite?name=otto&role=read&within=1h
POST /worker/invite?name=worker-2
POST /token/join
POST /token/create?name=otto&role=run
POST /certificate/revoke?name=otto
GET /tokens?all=true
GET /certificates
GET /audit?limit=5
GET /state
GET /state/conflicts
DELETE /state/conflicts
POST /state/snapshot
POST /state/stage {{"data_hex": "{{data_hex}}"}}
POST /state/restore?cursor={{cursor}}
DELETE /job?name=web
DELETE /schedule?name=yearly
DELETE /batch?name=done
DELETE /batch?name=queue
DELETE /data?name=photos/2026/cat
PUT /data?name=photos/2026/cat meow
DELETE /data/objects?place=photos/2026
DELETE /kv/key?node=control-1&key=colour
DELETE /topics/rule?filter=a/%23&user=board&subscribe=true
"""

LAST = """
POST /node/stop?name=worker-1&deadline=1s
POST /cluster/leave
"""

# These parameters need a higher role than their route, as their descriptions say.
PARAMETER_ROLES = {("/data", "place"): "run", ("/batch/cache", "all"): "admin"}

# The fuzzer must not make the node dial a generated address, or end it. Both routes have a valid request.
NOT_FUZZED = ["join_cluster", "leave_cluster"]

# The fuzzer reuses names and IDs from responses. These routes get a run of their own, in which it cannot
# learn those of its own token and of the worker.
FUZZED_APART = ["revoke_access", "revoke_token", "stop_node"]

# Names, selectors and durations are plain strings in the schemas, so a request that matches may be invalid.
EXCLUDED_CHECKS = "positive_data_acceptance"


def fetch(url: str, token: str, method: str = "GET") -> Any:
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"}, method=method)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
        return json.load(response)


class Cluster:
    def __init__(self, url: str, admin: str, listen: str) -> None:
        self.url = url
        self.document = fetch(f"{url}/openapi.json", admin)
        # The module exists only in the virtual environment of the test.
        self.schema = importlib.import_module("schemathesis").openapi.from_dict(self.document)
        self.tokens = {"admin": admin}
        for role in ["read", "logs", "run"]:
            self.tokens[role] = fetch(f"{url}/token/create?name={role}&role={role}", admin, "POST")["token"]
        self.latest = {"listen": listen}
        # The valid values of each operation's parameters.
        self.values: dict[str, dict[str, str]] = {}

    def send(self, lines: str) -> None:
        for line in lines.strip().splitlines():
            request = re.sub(r"\{(\w+)\}", lambda key: urllib.parse.quote(self.latest[key[1]]), line)
            method, target, *body = request.split(" ", 2)
            path, _, text = target.partition("?")
            query = dict(urllib.parse.parse_qsl(text))
            declared = self.document["paths"][path][method.lower()]
            values = self.values.setdefault(declared["operationId"], {})
            values.update({f"query.{name}": value for name, value in query.items()})
            content = {}
            for media in declared.get("requestBody", {}).get("content", {}):
                is_json = media == "application/json"
                content = {"media_type": media, "body": json.loads(body[0]) if is_json else body[0].encode()}
                fields = json.loads(body[0]).items() if is_json else []
                values.update({f"body.{name}": value for name, value in fields if isinstance(value, str)})
            case = self.schema[path][method].Case(query=query, **content)
            roles = (PARAMETER_ROLES.get((path, name)) for name in query)
            role = next(filter(None, roles), declared["x-role"])
            headers = {"Authorization": f"Bearer {self.tokens[role]}"}
            response = case.call(base_url=self.url, headers=headers, timeout=120)
            assert response.status_code == 200, f"{line}: {response.status_code} {response.text}"
            self.schema[path][method].validate_response(response)
            if "octet-stream" not in str(declared["responses"]["200"]) and isinstance(response.json(), dict):
                self.latest.update({key: it for key, it in response.json().items() if isinstance(it, str)})

    def wait_until_removed(self, path: str) -> None:
        deadline = time.monotonic() + 120
        while fetch(f"{self.url}/{path}", self.tokens["read"]):
            assert time.monotonic() < deadline, f"{path} is not empty"
            time.sleep(0.1)

    def save_fuzzer_inputs(self) -> None:
        config = ['hooks = "conformance_hooks"']
        for operation, values in filter(lambda item: item[1], self.values.items()):
            config += ["[[operations]]", f'include-operation-id = "{operation}"']
            for name in values:
                binding = f'{{ dictionary = "{operation}-{name}", probability = 0.8 }}'
                config.append(f'parameters."{name}" = {binding}')
            for name, value in values.items():
                config += [f'[dictionaries."{operation}-{name}"]', f"values = [{json.dumps(value)}]"]

        Path("schemathesis.toml").write_text("\n".join(config))
        Path("openapi.json").write_text(json.dumps(self.document))


def other_routes() -> list[str]:
    """Returns the arguments that select the routes which are fuzzed together."""
    paths = json.loads(Path("openapi.json").read_text())["paths"]
    operations = [operation for path in paths.values() for operation in path.values()]
    streams = [it["operationId"] for it in operations if "text/event-stream" in str(it["responses"])]
    return [f"--exclude-operation-id={name}" for name in streams + NOT_FUZZED + FUZZED_APART]


def fuzz(url: str, admin: str, phases: str, selection: list[str]) -> None:
    command = [str(Path(sys.executable).with_name("schemathesis")), "run", "openapi.json"]
    command += ["--url", url, "--header", f"Authorization: Bearer {admin}"]
    command += ["--checks", "all", "--exclude-checks", EXCLUDED_CHECKS, "--phases", phases]
    command += ["--max-examples", "10", "--seed", "1", "--generation-database", "none", "--no-shrink"]
    command += ["--request-timeout", "120", "--max-response-time", "120"]
    command += ["--suppress-health-check", "all", "--warnings", "off"]
    command += ["--continue-on-failure", "--report", "har", "--report-har-path", "requests.har"]

    result = subprocess.run(command + selection, check=False)
    assert result.returncode == 0, "schemathesis reports failures"


def main(stage: str, url: str, admin: str, listen: str) -> None:
    match stage:
        case "populate":
            cluster = Cluster(url, admin, listen)
            cluster.send(POPULATE)
            cluster.send(USE)
            cluster.wait_until_removed("jobs")
            cluster.send(POPULATE)
            cluster.save_fuzzer_inputs()
        case "apart":
            fuzz(url, admin, "coverage,fuzzing", [f"--include-operation-id={name}" for name in FUZZED_APART])
        case "coverage" | "fuzzing":
            fuzz(url, admin, stage, other_routes())
        case "stop":
            # This also shows that the token was valid to the end: the fuzzer accepts status 401.
            Cluster(url, admin, listen).send(LAST)
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main(*sys.argv[1:])
