//! Tests of the `phalanx data` commands.

use std::fs;
use std::time::Duration;

use phalanx_data::{ReplicaStore, ReplicaStoreConfig};
use serde_json::Value;

use crate::agents::{Agent, TestEnv, within};

/// Starts a control node and three workers that store data.
fn cluster(env: &TestEnv) -> (Agent, Vec<Agent>) {
    let control = env.agent("control", &[]);
    let listen = format!("phalanx://{}", control.listen());
    let worker = |number: usize| {
        let dir = env.path(&format!("disk-{number}"));
        let role = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &listen];
        let data = ["--drivers.data.folder", dir.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
        env.agent(&format!("disk-{number}"), &[&role[..], &data].concat())
    };
    let workers: Vec<_> = (0..3).map(worker).collect();
    workers.iter().for_each(Agent::wait_until_ready);
    (control, workers)
}

#[test]
fn objects_are_written_listed_read_and_removed() {
    let env = TestEnv::new();
    let (control, _workers) = cluster(&env);
    let json = |arguments: &[&str]| -> Value { control.cli(&[arguments, &["-o", "json"]].concat()).json() };
    control.cli(&["data", "create", "photos"]).exits_with(0);
    control.cli(&["data", "create", "photos"]).exits_with(0);
    let other = control.cli(&["data", "create", "photos", "--copies", "2"]).exits_with(1);
    assert!(other.err.contains("already"), "{other:?}");

    let pictures = env.path("pictures");
    fs::create_dir_all(pictures.join("2026")).unwrap();
    let large: Vec<u8> = (0..3_000_000_u32).map(|at| (at / 7) as u8).collect();
    fs::write(pictures.join("2026/film.mp4"), &large).unwrap();
    fs::write(pictures.join("cat.jpg"), "meow").unwrap();
    control.cli(&["data", "put", "-r", "photos/all", "pictures"]).exits_with(0);
    control.cli(&["data", "put", "photos/", "pictures/cat.jpg"]).exits_with(0);
    assert_eq!(control.cli(&["data", "get", "photos/cat.jpg"]).out, "meow");

    let listed = control.cli(&["data", "ls", "photos", "-o", "json"]).exits_with(0).out;
    let names: Vec<Value> =
        listed.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["name"].clone()).collect();
    assert_eq!(names, ["all/2026/film.mp4", "all/cat.jpg", "cat.jpg"]);
    control.cli(&["data", "get", "-r", "photos/all", "back"]).exits_with(0);
    assert_eq!(fs::read(env.path("back/2026/film.mp4")).unwrap(), large);

    fs::write(pictures.join("cat.jpg"), "purr").unwrap();
    control.cli(&["data", "put", "photos/cat.jpg", "pictures/cat.jpg"]).exits_with(0);
    let versions = json(&["data", "history", "photos/cat.jpg"]);
    let former = versions[1]["blake3"].as_str().unwrap();
    assert_eq!(control.cli(&["data", "get", "photos/cat.jpg", "--version", former]).out, "meow");

    control.cli(&["data", "rm", "photos/cat.jpg"]).exits_with(0);
    control.cli(&["data", "get", "photos/cat.jpg"]).exits_with(3);
    control.cli(&["data", "rm", "photos"]).exits_with(2);
    assert_eq!(json(&["data", "rm", "-r", "photos/all"])["removed"], 2);
    control.cli(&["data", "rm", "photos", "--set"]).exits_with(0);
    control.cli(&["data", "ls", "photos"]).exits_with(3);
    within(Duration::from_secs(40), "the object files are deleted", || {
        let files = fs::read_dir(env.path("disk-0/objects")).unwrap();
        let files = files.map(|dir| fs::read_dir(dir.unwrap().path()).unwrap().count());
        (files.sum::<usize>() == 0).then_some(())
    });
}

#[test]
fn invalid_names_and_files_are_rejected() {
    let env = TestEnv::new();
    let (control, _workers) = cluster(&env);
    control.cli(&["data", "create", "photos"]).exits_with(0);
    fs::write(env.path("cat.jpg"), "meow").unwrap();
    let long = format!("photos/{}", "n".repeat(2_048));
    for wrong in ["photos/../cat.jpg", "photos/a//b", "../x", &long] {
        control.cli(&["data", "put", wrong, "cat.jpg"]).exits_with(2);
    }
    control.cli(&["data", "put", "photos/x", "absent.jpg"]).exits_with(2);
    control.cli(&["data", "put", "other/x", "cat.jpg"]).exits_with(3);
    control.cli(&["data", "create", "a", "--copies", "8"]).exits_with(2);
    assert_eq!(control.cli(&["data", "ls", "photos", "-o", "json"]).out, "");
}

#[test]
fn data_directory_of_another_cluster_is_rejected() {
    let env = TestEnv::new();
    let dir = env.path("disk");
    drop(
        ReplicaStore::open(&dir, ReplicaStoreConfig { cluster: "other".to_owned(), bytes_max: 1 << 30 })
            .unwrap(),
    );
    let data = ["--drivers.data.folder", dir.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
    let mut agent = env.agent("control", &data);
    agent.exits_with(2);
    assert!(agent.log().contains("belongs to the cluster other"), "{}", agent.log());
}

#[test]
fn a_forced_drain_fails_while_replicas_cannot_move() {
    let env = TestEnv::new();
    let control = env.agent("control", &[]);
    let role = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &control.listen()];
    let dir = env.path("disk");
    let data = ["--drivers.data.folder", dir.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
    let process = ["--drivers.process.programs", "sleep", "--drivers.process.roots", "/"];
    let worker = env.agent("only", &[&role[..], &data, &process].concat());
    worker.wait_until_ready();
    control.cli(&["node", "drain", "only"]).exits_with(0);
    control.cli(&["node", "ready", "only"]).exits_with(0);
    control.cli(&["data", "create", "results", "--copies", "1"]).exits_with(0);
    fs::write(env.path("one"), "work").unwrap();
    control.cli(&["data", "put", "results/one", "one"]).exits_with(0);
    env.run(&["task", "run", "only", "--socket", "control.sock", "--", "sleep", "600"]).exits_with(0);

    let forced = control.cli(&["node", "drain", "only", "--deadline", "100ms", "--force"]).exits_with(1);
    assert!(forced.err.contains("1 killed") && forced.err.contains("still holds replicas"), "{forced:?}");
    let stopped = control.cli(&["node", "stop", "only"]).exits_with(0);
    assert!(stopped.err.contains("drain it before you remove its machine"), "{stopped:?}");
    assert_eq!(control.cli(&["data", "get", "results/one"]).exits_with(0).out, "work");

    // The drain must also fail if the control node has lost its metadata, because the worker still knows
    // about its replica.
    let listen = control.listen();
    drop(control);
    let stateless = ["agent", "--cluster", "media", "--node", "control", "--secret-file", "secret"];
    let at = ["--listen", &listen, "--socket", "amnesic.sock"];
    let _control = env.start_nohup(&[&stateless[..], &at].concat());
    let cli = |arguments: &[&str]| env.run(&[arguments, &["--socket", "amnesic.sock"]].concat());
    within(Duration::from_secs(60), "the worker is back", || {
        cli(&["node", "describe", "only"]).out.contains("owner").then_some(())
    });
    let refused = cli(&["node", "drain", "only", "--deadline", "100ms"]).exits_with(1);
    assert!(refused.err.contains("1 shard of results is left"), "{refused:?}");
}
