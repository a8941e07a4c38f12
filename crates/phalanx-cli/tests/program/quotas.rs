//! Tests of `phalanx usage` and `phalanx quota`.

use std::fs;

use serde_json::Value;

use crate::agents::{CommandOutput, TestEnv, eventually};
use crate::workers::{Cluster, via_control};

/// Runs a command. The text after ` -- ` is a shell script.
fn run(env: &TestEnv, line: &str) -> CommandOutput {
    let (line, script) = line.split_once(" -- ").unwrap_or((line, ""));
    let command = if script.is_empty() { vec![] } else { vec!["sh", "-c", script, "sh"] };
    env.run(&via_control(&Vec::from_iter(line.split(' ')), &command))
}

fn must(env: &TestEnv, line: &str) -> CommandOutput {
    run(env, line).exits_with(0)
}

fn refuses(env: &TestEnv, line: &str, reason: &str) {
    let output = run(env, line);
    assert!(output.code != 0 && output.err.contains(reason), "{line}: {output:?}");
}

fn usage(env: &TestEnv) -> Value {
    must(env, "usage -o json").json()["users"][0].take()
}

fn waits(env: &TestEnv, name: &str, reason: &str) {
    eventually(reason, || {
        let batch = must(env, &format!("batch describe {name} -o json")).json();
        (batch["display_state"] == "at-quota" && batch["waiting"][0].as_str()?.contains(reason)).then_some(())
    });
}

#[test]
fn every_way_to_start_items_meets_the_quota_and_killed_ones_stay_charged() {
    let env = &TestEnv::new();
    let _cluster = Cluster::start(env);
    fs::write(env.path("s.toml"), "name = 's'\nevery = '@yearly'\ncommand = ['sleep', '0']").unwrap();
    must(env, "schedule apply s.toml");
    run(env, "batch run --name failed --range 1..1 -- false").exits_with(1);
    must(env, "quota set default --cores 1 --priority 0 --timeout 1h");
    let flags = [("--cores 2", "is 1 core"), ("--priority 1", "at most 0"), ("--timeout 2h", "at most 1h")];
    for (flag, reason) in flags {
        refuses(env, &format!("batch run --range 1..1 {flag} -- true"), reason);
        refuses(env, &format!("batch set failed {flag}"), reason);
        refuses(env, &format!("batch retry failed {flag}"), reason);
    }
    must(env, "quota set default --batches 1");
    must(env, "batch run --name long --range 1..9 --cores 0.4 --detach -- sleep 600");
    waits(env, "long", "which is 1 core");
    for line in [
        "batch run --range 1..1 -- true",
        "schedule run s",
        "batch retry failed",
        "batch retry failed --item 1",
    ] {
        refuses(env, line, "quota of unfinished batches");
    }
    let seconds = |cores: f64| Some(usage(env)).filter(|it| it["cores"] == cores)?["core_seconds"].as_f64();
    let before = eventually("two items run", || seconds(0.8));
    must(env, "batch cancel long");
    must(env, "batch rm long");
    assert!(eventually("the items are gone", || seconds(0.0)) > before);
}

#[test]
fn jobs_and_items_share_a_quota() {
    let env = &TestEnv::new();
    let _cluster = Cluster::start(env);
    must(env, "quota set default --cores 1");
    for (name, needs) in [("a", "cores = 0.6"), ("b", "cores = 0.6"), ("free", "")] {
        let job = format!(
            "name = '{name}'\ncount = 1\n[needs]\n{needs}\n[process]\nprogram = 'sleep'\narguments = ['600']"
        );
        fs::write(env.path(&format!("{name}.toml")), job).unwrap();
    }
    refuses(env, "job apply free.toml", "needs no cores");
    for line in ["job apply b.toml", "job stop b", "job apply a.toml"] {
        must(env, line);
    }
    must(env, "batch run --name items --range 1..9 --cores 0.5 --detach -- sleep 600");
    waits(env, "items", "their jobs hold 0.6 cores");
    for line in ["job scale a 2", "job start b", "job restart b"] {
        refuses(env, line, "would need 1.2 cores");
    }
    eventually("the job is charged", || (usage(env)["core_seconds"].as_f64()? > 0.0).then_some(()));
    assert_eq!(usage(env)["cores"], 0.6);
}

#[test]
fn every_view_shows_that_a_pending_job_holds_the_quota() {
    let env = &TestEnv::new();
    let _cluster = Cluster::start(env);
    let job = "name = 'a'\ncount = 1\nwhere = 'absent'\n[needs]\ncores = 1\n[process]\nprogram = 'sleep'";
    fs::write(env.path("a.toml"), job).unwrap();
    must(env, "job apply a.toml");
    must(env, "quota set default --cores 1");
    must(env, "batch run --name items --range 1..1 --detach -- true");
    waits(env, "items", "phalanx job stop");
    let used = usage(env);
    assert!(used["cores"] == 1.0 && used["core_seconds"] == 0.0, "{used}");
    let findings = run(env, "doctor -o json").out;
    assert!(findings.contains("phalanx quota set") && !findings.contains("repair workers"), "{findings}");
    must(env, "job stop a");
    must(env, "batch wait items");
}

#[test]
fn malformed_limit_is_explained() {
    let env = &TestEnv::new();
    refuses(env, "quota set default --cores 500m", "whole number");
    refuses(env, "quota set default --storage 100", "needs a unit");
}

#[test]
fn storage_quota_refuses_uploads_and_holds_items_until_space_is_freed() {
    let env = &TestEnv::new();
    let _cluster = Cluster::start(env);
    assert_eq!(must(env, "quota set default --storage 1234567B -o json").json()["storage_bytes"], 1_234_567);
    fs::write(env.path("large"), String::from_iter((0..400_000).map(|it| it.to_string()))).unwrap();
    // The second try finds the chunks of the first.
    for _ in 0..2 {
        refuses(env, "batch run --name upload --range 1..1 --upload large -- true", "storage quota");
    }
    must(env, "batch run --name queue --open --detach -- true");
    must(env, "batch run --name big --range 1..1 -- seq 300000");
    assert!(usage(env)["storage_bytes"].as_u64() > Some(1_900_000));
    refuses(env, "batch run --range 1..1 -- true", "storage quota");
    must(env, "batch add queue --range 1..1");
    waits(env, "queue", "storage quota");
    for line in ["batch rm big", "batch add queue --close", "batch wait queue", "quota rm default"] {
        must(env, line);
    }
    run(env, "quota rm default").exits_with(3);
}
