//! Checks that programs written for released versions still compile and work. The modules are the examples of
//! version 0.1.2, and use the API exactly as they did then.
//!
//! Each module ends with a test that calls the example's `main`. The fast examples always run, and the others
//! run with the ignored tests. To cover another release, add its examples next to these. Never change how an
//! existing example uses the API.

#![allow(deprecated, reason = "these programs use the API as it was released")]

use std::process::{Command, Output};

use test_kit::TimedCommand;

mod custom_carrier;
mod custom_discovery;
mod custom_stack;
mod events;
mod handover;
mod hello_request;
mod jobs;
mod labels;
mod survives;
mod task_and_commands;

/// The examples that finish within a few seconds.
const QUICK: [&str; 5] = ["custom_carrier", "events", "hello_request", "labels", "task_and_commands"];

/// Runs each example in its own process, because a logger can be installed only once per process.
#[test]
fn released_examples_still_work() {
    let this = std::env::current_exe().unwrap();
    let start = |name: &str| {
        let mut program = Command::new(&this);
        program.args(["--exact", &format!("{name}::program"), "--ignored"]);
        std::thread::spawn(move || program.timed_output().unwrap())
    };
    let running = QUICK.map(|name| (name, start(name)));
    for (name, process) in running {
        let Output { status, stdout, stderr } = process.join().unwrap();
        let output = [stdout, stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).join("\n");
        assert!(status.success() && output.contains("1 passed"), "{name}: {output}");
    }
}
