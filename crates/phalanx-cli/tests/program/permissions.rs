//! Tests what operators get when they lack a permission: a refusal that names it, and no output of tasks.

use std::fs;

use crate::agents::{CommandOutput, TestEnv, eventually};
use crate::workers::Cluster;

const PASSWORD: &str = "hunter2";

const JOB: &str = r#"{
    "name": "bill", "count": 1, "restart": {"when": "never"},
    "process": {"program": "sh", "arguments": ["-c", "cat password; exit 3"]}
}"#;

/// Logs in with these options of `phalanx invite operator`, and returns a function that runs a command line.
pub(crate) fn login<'a>(
    env: &'a TestEnv,
    cluster: &Cluster,
    role: &str,
) -> impl Fn(&str) -> CommandOutput + use<'a> {
    let run = |line: &str| {
        let elsewhere = env.path("laptop");
        env.run_with(("XDG_RUNTIME_DIR", elsewhere.to_str().unwrap()), &Vec::from_iter(line.split(' ')))
    };
    let _ = fs::remove_file(env.path("invitation"));
    let invite = format!("invite operator anna --out invitation --role {role}");
    cluster.cli(&Vec::from_iter(invite.split(' '))).exits_with(0);
    run("login invitation").exits_with(0);
    run
}

fn shows_password(output: &CommandOutput) -> bool {
    output.out.contains(PASSWORD) || output.err.contains(PASSWORD)
}

#[test]
fn output_needs_the_logs_role_or_the_class() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    fs::write(env.path("work/password"), format!("{PASSWORD}\n")).unwrap();
    fs::write(env.path("job.json"), JOB).unwrap();
    cluster.apply_failing("job.json");
    let script = format!("cat {} >&2; exit 3", env.path("work/password").display());
    let batch = format!("name = 'b'\nrange = '1..1'\ncommand = ['sh', '-c', '{script}', '{{}}']");
    fs::write(env.path("batch.toml"), batch).unwrap();
    cluster.cli(&["batch", "run", "-f", "batch.toml"]).exits_with(1);
    let task = cluster.cli(&["task", "ls", "--all", "--job", "bill", "-o", "json"]).json();
    let task = task["tasks"][0]["task"].as_str().unwrap();
    let views = ["job describe bill", &format!("task describe {task}"), "batch describe b"];
    let logs = ["job logs bill", &format!("task logs {task}"), "batch logs b 1"];

    for (role, may_read) in
        [("read", false), ("run --classes docker", false), ("run --classes process", true), ("logs", true)]
    {
        let run = login(&env, &cluster, role);
        for (line, is_log) in views.map(|it| (it, false)).into_iter().chain(logs.map(|it| (it, true))) {
            let output = run(line).exits_with(if is_log && !may_read { 5 } else { 0 });
            assert_eq!(shows_password(&output), may_read, "{role}: {line}: {output:?}");
        }
        if role == "read" {
            assert!(!shows_password(&run("events")) && !shows_password(&run("doctor")));
        } else if role == "logs" {
            for line in ["job stop bill", "job apply job.json", "batch rm b", "task run worker-1 -- sh"] {
                run(line).exits_with(5);
            }
        }
    }
}

#[test]
fn advice_for_a_secret_works_and_the_schedule_follows_the_permission() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    fs::write(env.path("password"), PASSWORD).unwrap();
    cluster.cli(&["vault", "put", "shop/db", "--file", "password"]).exits_with(0);
    let apply = "batch run --name nightly --every @yearly --secret DB=shop/db --range 1..1 -- sh -c :";
    let state = || cluster.cli(&["schedule", "describe", "nightly", "-o", "json"]).json()["state"].clone();

    let refusal = login(&env, &cluster, "run")(apply).exits_with(5).err;
    assert!(refusal.contains("anna --role run --classes '*,secret:shop/db' --out FILE`"), "{refusal}");
    login(&env, &cluster, "run --classes *,secret:shop/db")(apply).exits_with(0);

    let _ = login(&env, &cluster, "run --classes process,secret:shop/*");
    assert_eq!(state(), "active");

    let run = login(&env, &cluster, "run");
    assert_eq!(state(), "revoked");
    for (action, code) in [("resume", 5), ("run", 5), ("pause", 0), ("rm", 0)] {
        run(&format!("schedule {action} nightly")).exits_with(code);
    }
}

#[test]
fn refused_data_commands_do_not_report_lost_data() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let (disk, role) = (env.path("disk"), ["--role", "worker", "--worker-credential-file", "worker"]);
    let data = ["--drivers.data.folder", disk.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
    let store = env.agent("store", &[&role[..], &data, &["--discover", &cluster.listen]].concat());
    store.wait_until_ready();
    cluster.cli(&["data", "create", "s", "--replicas", "1"]).exits_with(0);
    fs::write(env.path("box/a"), "a").unwrap();
    eventually("the object is stored", || {
        (cluster.cli(&["data", "put", "s/a", "box/a"]).code == 0).then_some(())
    });

    let run = login(&env, &cluster, "read");
    for line in
        ["ls s", "get s/a -", "get -r s out", "put s/b box/a", "put -r s/c box", "rm s/a", "history s/a"]
    {
        let refusal = run(&format!("data {line}")).exits_with(5).err;
        assert!(
            refusal.contains("anna lacks permission") && !refusal.contains("replica"),
            "{line}: {refusal}"
        );
    }
}

#[test]
fn doctor_reports_an_audit_log_that_cannot_be_written() {
    let env = TestEnv::new();
    let agent = env.agent("control-1", &[]);
    agent.wait_until_ready();
    let directory = env.path("control-1.data/audit");
    let _ = fs::remove_dir_all(&directory);
    fs::write(&directory, "not a directory").unwrap();
    let findings = || {
        agent.cli(&["publish", "hello"]).exits_with(0);
        agent.cli(&["doctor", "-o", "json"]).out
    };
    assert!(findings().contains("audit-log-failing"));
    fs::remove_file(&directory).unwrap();
    assert!(findings().contains("audit-entries-lost"));
}
