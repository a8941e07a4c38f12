//! Tests of the `phalanx data` commands.

use std::fs;
use std::time::Duration;

use phalanx_data::{Depot, DepotConfig};
use serde_json::Value;

use crate::agents::{Agent, Place, within};

/// Starts a control node and three workers that store data.
fn cluster(place: &Place) -> (Agent<'_>, Vec<Agent<'_>>) {
    let control = place.agent("control", &[]);
    let listen = format!("phalanx://{}", control.listen());
    let worker = |number: usize| {
        let folder = place.path(&format!("disk-{number}"));
        let told = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &listen];
        let data = ["--drivers.data.folder", folder.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
        place.agent(&format!("disk-{number}"), &[&told[..], &data].concat())
    };
    let workers: Vec<_> = (0..3).map(worker).collect();
    workers.iter().for_each(Agent::wait_until_ready);
    (control, workers)
}

#[test]
fn objects_are_written_listed_read_and_removed() {
    let place = Place::new();
    let (control, _workers) = cluster(&place);
    let json = |arguments: &[&str]| -> Value { control.ask(&[arguments, &["-o", "json"]].concat()).json() };
    control.ask(&["data", "create", "photos"]).ends_with(0);
    control.ask(&["data", "create", "photos"]).ends_with(0);
    let other = control.ask(&["data", "create", "photos", "--copies", "2"]).ends_with(1);
    assert!(other.err.contains("already"), "{other:?}");

    let pictures = place.path("pictures");
    fs::create_dir_all(pictures.join("2026")).unwrap();
    let large: Vec<u8> = (0..3_000_000_u32).map(|at| (at / 7) as u8).collect();
    fs::write(pictures.join("2026/film.mp4"), &large).unwrap();
    fs::write(pictures.join("cat.jpg"), "meow").unwrap();
    control.ask(&["data", "put", "-r", "photos/all", "pictures"]).ends_with(0);
    control.ask(&["data", "put", "photos/", "pictures/cat.jpg"]).ends_with(0);
    assert_eq!(control.ask(&["data", "get", "photos/cat.jpg"]).out, "meow");

    let listed = control.ask(&["data", "ls", "photos", "-o", "json"]).ends_with(0).out;
    let names: Vec<Value> =
        listed.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["name"].clone()).collect();
    assert_eq!(names, ["all/2026/film.mp4", "all/cat.jpg", "cat.jpg"]);
    control.ask(&["data", "get", "-r", "photos/all", "back"]).ends_with(0);
    assert_eq!(fs::read(place.path("back/2026/film.mp4")).unwrap(), large);

    fs::write(pictures.join("cat.jpg"), "purr").unwrap();
    control.ask(&["data", "put", "photos/cat.jpg", "pictures/cat.jpg"]).ends_with(0);
    let versions = json(&["data", "history", "photos/cat.jpg"]);
    let former = versions[1]["blake3"].as_str().unwrap();
    assert_eq!(control.ask(&["data", "get", "photos/cat.jpg", "--version", former]).out, "meow");

    control.ask(&["data", "rm", "photos/cat.jpg"]).ends_with(0);
    control.ask(&["data", "get", "photos/cat.jpg"]).ends_with(3);
    control.ask(&["data", "rm", "photos"]).ends_with(2);
    assert_eq!(json(&["data", "rm", "-r", "photos/all"])["removed"], 2);
    control.ask(&["data", "rm", "photos", "--set"]).ends_with(0);
    control.ask(&["data", "ls", "photos"]).ends_with(3);
    within(Duration::from_secs(40), "the object files are deleted", || {
        let files = fs::read_dir(place.path("disk-0/objects")).unwrap();
        let files = files.map(|folder| fs::read_dir(folder.unwrap().path()).unwrap().count());
        (files.sum::<usize>() == 0).then_some(())
    });
}

#[test]
fn wrong_names_and_files_are_refused_in_words() {
    let place = Place::new();
    let (control, _workers) = cluster(&place);
    control.ask(&["data", "create", "photos"]).ends_with(0);
    fs::write(place.path("cat.jpg"), "meow").unwrap();
    let long = format!("photos/{}", "n".repeat(2_048));
    for wrong in ["photos/../cat.jpg", "photos/a//b", "../x", &long] {
        control.ask(&["data", "put", wrong, "cat.jpg"]).ends_with(2);
    }
    control.ask(&["data", "put", "photos/x", "absent.jpg"]).ends_with(2);
    control.ask(&["data", "put", "other/x", "cat.jpg"]).ends_with(3);
    control.ask(&["data", "create", "a", "--copies", "8"]).ends_with(2);
    assert_eq!(control.ask(&["data", "ls", "photos", "-o", "json"]).out, "");
}

#[test]
fn a_folder_of_another_cluster_is_refused() {
    let place = Place::new();
    let folder = place.path("disk");
    drop(Depot::open(&folder, DepotConfig { cluster: "other".to_owned(), bytes_max: 1 << 30 }).unwrap());
    let data = ["--drivers.data.folder", folder.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
    let mut agent = place.agent("control", &data);
    agent.ends_with(2);
    assert!(agent.log().contains("belongs to the cluster other"), "{}", agent.log());
}

#[test]
fn a_forced_drain_fails_while_replicas_cannot_move() {
    let place = Place::new();
    let control = place.agent("control", &[]);
    let role = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &control.listen()];
    let folder = place.path("disk");
    let data = ["--drivers.data.folder", folder.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
    let process = ["--drivers.process.programs", "sleep", "--drivers.process.roots", "/"];
    let worker = place.agent("only", &[&role[..], &data, &process].concat());
    worker.wait_until_ready();
    control.ask(&["node", "drain", "only"]).ends_with(0);
    control.ask(&["node", "ready", "only"]).ends_with(0);
    control.ask(&["data", "create", "results", "--copies", "1"]).ends_with(0);
    fs::write(place.path("one"), "work").unwrap();
    control.ask(&["data", "put", "results/one", "one"]).ends_with(0);
    place.run(&["task", "run", "only", "--socket", "control.sock", "--", "sleep", "600"]).ends_with(0);

    let forced = control.ask(&["node", "drain", "only", "--deadline", "100ms", "--force"]).ends_with(1);
    assert!(forced.err.contains("1 killed") && forced.err.contains("still holds replicas"), "{forced:?}");
    let stopped = control.ask(&["node", "stop", "only"]).ends_with(0);
    assert!(stopped.err.contains("drain it before you remove its machine"), "{stopped:?}");
    assert_eq!(control.ask(&["data", "get", "results/one"]).ends_with(0).out, "work");

    // A control node that has lost its metadata does not know about the replica, but the worker does.
    let listen = control.listen();
    drop(control);
    let amnesic = ["agent", "--cluster", "media", "--node", "control", "--secret-file", "secret"];
    let at = ["--listen", &listen, "--socket", "amnesic.sock"];
    let _control = place.start_for_good(&[&amnesic[..], &at].concat());
    let ask = |arguments: &[&str]| place.run(&[arguments, &["--socket", "amnesic.sock"]].concat());
    within(Duration::from_secs(60), "the worker is back", || {
        ask(&["node", "describe", "only"]).out.contains("owner").then_some(())
    });
    let refused = ask(&["node", "drain", "only", "--deadline", "100ms"]).ends_with(1);
    assert!(refused.err.contains("1 shard of results is left"), "{refused:?}");
}
