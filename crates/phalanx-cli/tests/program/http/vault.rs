//! Tests of the vault with real agents: who gets a value, where it never appears, and a rotation of its key.

use std::fs;
use std::path::Path;

use rustix::process::Signal;
use serde_json::json;

use super::client::Site;
use super::protection::{agent_with, create_token};
use crate::agents::{Agent, TestEnv, eventually};
use crate::workers::{start_worker, via_control};

/// The value. Programs print it in upper case, which proves that they have it.
const VALUE: &str = "correcthorsebatterystaple";

/// The value in base64, for each of its three possible alignments within longer data.
const BASE64: [&str; 3] =
    ["Y29ycmVjdGhvcnNlYmF0dGVyeXN0", "b3JyZWN0aG9yc2ViYXR0ZXJ5c3Rh", "cnJlY3Rob3JzZWJhdHRlcnlzdGFw"];

const SECRETS: &str = "[secrets]\nTOKEN = 'shop/token'\nKEY = 'file:shop/token'\n";

/// Prints the variable, the file and its path.
const PRINT: &str = r#"echo "$TOKEN:$(cat $KEY)" | tr a-z A-Z; echo $KEY"#;

fn job(secrets: &str) -> String {
    format!(
        "name = 'app'\ncount = 1\n{secrets}[update]\nhealthy-after = '0s'\n[process]\nprogram = 'sh'\nkeep = true\n\
         arguments = ['-c', '{PRINT}; exec sleep 600']\n"
    )
}

fn start_worker_of(env: &TestEnv, control: &Agent) -> Agent {
    let root = env.path("work");
    fs::create_dir_all(&root).unwrap();
    let config = format!(
        "role = 'worker'\nworker-credential-file = 'worker'\n\
         [drivers.process]\nprograms = ['sh']\nroots = [{root:?}]\nkeep = true\n"
    );
    fs::write(env.path("worker.toml"), config).unwrap();
    start_worker(env, "worker-1", &control.listen())
}

fn put(env: &TestEnv, control: &Agent, name: &str, value: &str) -> String {
    fs::write(env.path("value"), format!("{value}\n")).unwrap();
    let stored = control.cli(&["vault", "put", name, "--file", "value"]).exits_with(0);
    fs::remove_file(env.path("value")).unwrap();
    stored.err
}

/// Waits until a command's output contains `text`, and returns the output.
fn shows(control: &Agent, arguments: &[&str], text: &str) -> String {
    eventually(&format!("{arguments:?} shows {text}"), || {
        let output = control.cli(arguments);
        if output.out.contains(text) { Ok(output.out) } else { Err(format!("{output:?}")) }
    })
}

/// Waits until a program has printed `value`, and returns the path of its file.
fn printed(control: &Agent, command: &[&str], value: &str) -> String {
    let output = shows(control, command, "/KEY\n");
    assert!(output.contains(&format!("{value}:{value}").to_uppercase()), "{output}");
    output.split_whitespace().find(|word| word.ends_with("/KEY")).unwrap().to_owned()
}

fn wait_until_removed(path: &str) {
    eventually(&format!("{path} is removed"), || (!Path::new(path).exists()).then_some(()));
}

fn has_value(bytes: &[u8]) -> bool {
    let hex: String = VALUE.bytes().map(|byte| format!("{byte:02x}")).collect();
    let numbers = VALUE.bytes().map(|byte| byte.to_string()).collect::<Vec<_>>();
    let others = [hex.to_uppercase(), hex, numbers.join(","), numbers.join(", ")];
    let text = String::from_utf8_lossy(bytes);
    [VALUE].into_iter().chain(BASE64).chain(others.iter().map(String::as_str)).any(|form| text.contains(form))
}

/// Asserts that no file below `directory` has the value, and returns their names.
fn search_files(directory: &Path) -> String {
    let mut names = String::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_file() {
            assert!(!has_value(&fs::read(&path).unwrap_or_default()), "{}", path.display());
            names += &format!("{}\n", path.display());
        }
        names += &search_files(&path);
    }
    names
}

/// Asserts that no `GET` route has the value in its answer about any of `subjects`. Returns the successful requests.
fn search_routes(site: &Site, subjects: &[&str]) -> String {
    let (document, mut answered) = (site.get("v1/openapi.json").json_with(200), String::new());
    for (path, route) in document["paths"].as_object().unwrap() {
        let get = &route["get"];
        if get.is_null() || get["responses"]["200"].to_string().contains("event-stream") {
            continue;
        }
        let required = get["parameters"].as_array().into_iter().flatten().filter(|it| it["required"] == true);
        let query: String = required.map(|it| format!("{}=SUBJECT&", it["name"].as_str().unwrap())).collect();
        for subject in &subjects[..if query.is_empty() { 1 } else { subjects.len() }] {
            let subject = subject.replace('#', "%23");
            let request =
                format!("v1{}?{}", path.trim_start_matches("/v1"), query.replace("SUBJECT", &subject));
            let response = site.get(request.trim_end_matches(['?', '&']));
            assert!(!has_value(response.body.as_bytes()), "{request}: {}", response.body);
            if response.status == 200 {
                answered += &format!("{request}\n");
            }
        }
    }
    answered
}

#[test]
fn value_reaches_jobs_and_batches_and_appears_nowhere_else() {
    let env = TestEnv::with_debug_logs();
    let (control, site) = agent_with(&env, &[]);
    let mut worker = start_worker_of(&env, &control);
    fs::write(env.path("app.toml"), job(SECRETS)).unwrap();
    control.cli(&["job", "apply", "app.toml"]).exits_with(0);
    fs::write(env.path("sums.toml"), format!("name = 'sums'\ncommand = ['sh', '-c', '{PRINT}']\n{SECRETS}"))
        .unwrap();
    eventually("the batch is accepted", || {
        (control.cli(&["batch", "run", "-f", "sums.toml", "--detach"]).code == 0).then_some(())
    });
    for describe in [["job", "describe", "app"], ["batch", "describe", "sums"]] {
        shows(&control, &describe, "waiting for the secret shop/token");
    }
    assert!(put(&env, &control, "shop/token", VALUE).contains("these jobs use it: app"));
    let file = printed(&control, &["job", "logs", "app"], VALUE);
    control.cli(&["batch", "wait", "sums"]).exits_with(0);
    wait_until_removed(&printed(&control, &["batch", "logs", "sums"], VALUE));

    worker.signal(Signal::KILL);
    worker.wait();
    let _worker = start_worker_of(&env, &control);
    shows(&control, &["task", "ls", "-o", "json"], "app/#0");
    assert_eq!(fs::read_to_string(&file).unwrap(), VALUE, "a kept program keeps its file");
    control.cli(&["snapshot", "save", "backup.snap"]).exits_with(0);
    control.cli(&["debug", "report.tar"]).exits_with(0);
    for command in ["job show app", "job describe app", "batch describe sums", "vault ls", "events", "audit"]
    {
        let output = control.cli(&command.split(' ').collect::<Vec<_>>()).exits_with(0);
        assert!(!has_value(format!("{output:?}").as_bytes()), "{command}: {output:?}");
    }
    let tasks = site.get("v1/tasks").json_with(200);
    let task = tasks["tasks"][0]["task"].as_str().unwrap_or_else(|| panic!("{tasks}"));
    let answered = search_routes(&site, &["app", "sums", "worker-1", task]);
    for request in ["v1/job?", "v1/batch?", "v1/task?", "v1/vault?", "v1/audit?"] {
        assert!(answered.contains(request), "{request} in {answered}");
    }
    let searched = search_files(&env.path(""));
    for name in
        ["node.redb.state", "/kept\n", "backup.snap", "report.tar", "worker-1.log", "control-1.data/audit"]
    {
        assert!(searched.contains(name), "{name} in {searched}");
    }
    assert!(has_value(&fs::read(&file).unwrap()), "the search can find the value");

    // An update whose secret is missing leaves the old task running.
    fs::write(env.path("app.toml"), job(&SECRETS.replace("token", "next"))).unwrap();
    control.cli(&["job", "apply", "app.toml"]).exits_with(0);
    shows(&control, &["job", "describe", "app"], "waiting for the secret shop/next");
    assert!(Path::new(&file).exists());
    assert_eq!(control.cli(&["vault", "ls", "-o", "json"]).json()[0]["jobs"], json!(["app"]));
    put(&env, &control, "shop/next", "second");
    shows(&control, &["job", "logs", "app"], "SECOND:SECOND");
    wait_until_removed(&file);
    control.cli(&["job", "rm", "app", "--wait"]).exits_with(0);
}

#[test]
fn printed_value_is_masked_outside_the_log() {
    let env = TestEnv::with_debug_logs();
    let (control, _) = agent_with(&env, &[]);
    let _worker = start_worker_of(&env, &control);
    put(&env, &control, "shop/token", VALUE);
    let text = format!(
        "name = 'app'\ncount = 1\n{SECRETS}[restart]\nwhen = 'never'\n\
         [health]\ncommand = ['sh', '-c', 'test -e printed || exit 0; echo check=$(cat $KEY); exit 1']\n\
         every = '1s'\nfailures-max = 1\nstart-period = '0s'\n\
         [process]\nprogram = 'sh'\narguments = ['-c', 'echo last=$TOKEN; : >printed; exec sleep 600']\n"
    );
    fs::write(env.path("app.toml"), text).unwrap();
    control.cli(&["job", "apply", "app.toml"]).exits_with(0);
    let described = shows(&control, &["job", "describe", "app", "-o", "json"], "check=***");
    assert!(described.contains("last=***") && !has_value(described.as_bytes()), "{described}");
    assert!(!has_value(&fs::read(env.path("worker-1.log")).unwrap()));
}

#[test]
fn every_way_to_create_or_change_work_needs_the_permission() {
    let env = TestEnv::new();
    let (control, admin) = agent_with(&env, &[]);
    let _worker = start_worker_of(&env, &control);
    // The tokens share a name, and so own each other's batches.
    let site = |classes: &[&str]| Site {
        token: create_token(&control, &[&["olga", "--role", "run"], classes].concat()),
        ..admin.clone()
    };
    let (shop, plain) = (site(&["--classes", "process,secret:shop/*"]), site(&[]));
    let other = site(&["--classes", "process,secret:shop,secret:bank/*"]);
    let secrets = json!({"TOKEN": "shop/token"});
    let queue = json!({"name": "queue", "open": true, "command": ["sh", "{}"], "secrets": secrets});
    let steps = json!({"name": "steps", "steps": {
        "a": {"command": ["sh", "-c", "sleep 600"]},
        "b": {"command": ["sh", "{in}"], "each": "a", "secrets": secrets},
    }});
    let leap = json!({"name": "leap", "every": "0 0 29 feb *", "command": ["sh"], "secrets": secrets});
    shows(&control, &["node", "ls"], "worker-1");
    let check = |method, path: &str, body: &str| {
        for site in [&plain, &other] {
            let refusal = site.request(method, &format!("v1/{path}"), &[], body).json_with(403);
            assert!(refusal.to_string().contains("secret:shop/token"), "{path}: {refusal}");
        }
        shop.request(method, &format!("v1/{path}"), &[], body).json_with(200);
    };
    check("PUT", "job", &job(SECRETS));
    for path in ["job/scale?name=app&to=2", "job/restart?name=app", "job/stop?name=app"] {
        check("POST", path, "");
    }
    shop.request("PUT", "v1/job", &[], &job("").replace("count = 1", "count = 0")).json_with(200);
    check("POST", "job/rollback?name=app", "");
    check("DELETE", "job?name=app", "");
    let hidden =
        "name = 'hidden'\ncount = 0\nprocess = { program = 'sh', environment.'=secrets' = 'A=shop/token' }";
    check("PUT", "job", hidden);
    check("POST", "batch", &queue.to_string());
    check("POST", "batch/add", &json!({"name": "queue", "items": ["true"]}).to_string());
    check("POST", "batch", &steps.to_string());
    check("POST", "batch/cancel?name=steps", "");
    check("PUT", "schedule", &leap.to_string());
    check("POST", "schedule/run?name=leap", "");
    for method in ["PUT", "DELETE"] {
        shop.request(method, "v1/vault/secret?name=shop/token", &[], "").json_with(403);
    }

    // The worker's policy applies to a secret's variable as to any other.
    put(&env, &control, "library", "/none.so");
    let run = ["batch", "run", "--range", "1..1", "--secret", "LD_PRELOAD=library"];
    let preload = env.run(&via_control(&run, &["sh", "-c", "true"]));
    assert!(preload.code == 1 && preload.err.contains("LD_PRELOAD can inject code"), "{preload:?}");
}

#[test]
fn values_follow_a_rotation_and_survive_one_that_the_node_has_missed() {
    let env = TestEnv::new();
    let mut control = env.agent("control-1", &[]);
    control.wait_until_ready();
    put(&env, &control, "db", VALUE);
    control.cli(&["snapshot", "save", "old.snap"]).exits_with(0);
    fs::copy(env.path("secret"), env.path("both")).unwrap();
    env.run(&["secret", "rotate", "both"]).exits_with(0);
    let refused = control.cli(&["secret", "retire", "both"]).exits_with(1);
    assert!(refused.err.contains("only the old secret can decrypt db"), "{refused:?}");

    control.signal(Signal::KILL);
    control.wait();
    fs::copy(env.path("both"), env.path("new")).unwrap();
    control.cli(&["secret", "retire", "new"]).exits_with(0);
    fs::copy(env.path("new"), env.path("secret")).unwrap();
    let control = env.agent("control-1", &[]);
    let wait_for = |file: &str, is_readable: bool, keys: usize| {
        fs::copy(env.path(file), env.path("secret")).unwrap();
        eventually(&format!("the vault follows {file}"), || {
            let output = control.cli(&["vault", "ls", "-o", "json"]);
            let secret = (output.code == 0).then(|| output.json()[0].clone())?;
            (secret["readable"] == is_readable && secret["encrypted_for"].as_array()?.len() == keys)
                .then_some(())
        });
    };
    wait_for("new", false, 1);
    shows(&control, &["doctor"], "vault-unreadable");
    wait_for("both", true, 2);
    wait_for("new", true, 1);
    control.cli(&["snapshot", "restore", "old.snap"]).exits_with(0);
    wait_for("new", true, 1);
}
