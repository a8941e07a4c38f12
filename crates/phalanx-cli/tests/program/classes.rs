//! Tests of the `phalanx class` commands, which push, call and switch WebAssembly modules on a worker.

use std::fs;

use crate::agents::{TestEnv, eventually};

/// Builds a WebAssembly module whose function `run` returns `text`.
fn module(text: &str) -> Vec<u8> {
    let output = (16_u64 << 32) + text.len() as u64;
    let source = format!(
        r#"(module (memory (export "memory") 1)
        (func (export "phalanx_alloc") (param i32) (result i32) (i32.const 1024))
        (data (i32.const 16) "{text}")
        (func (export "run") (param i32 i32) (result i64) (i64.const {output})))"#
    );
    wat::parse_str(source).unwrap()
}

#[test]
fn modules_are_pushed_called_switched_and_rolled_back() {
    let env = TestEnv::new();
    let key = env.run(&["class", "keygen", "build.key"]).exits_with(0).out.trim().to_owned();
    env.run(&["class", "keygen", "build.key"]).exits_with(1);
    env.run(&["class", "keygen", "other.key"]).exits_with(0);
    let control = env.agent("control-1", &[]);
    control.wait_until_ready();
    let (listen, signer) = (control.listen(), format!("build={key}"));
    let role = ["--role", "worker", "--worker-credential-file", "worker", "--discover", &listen];
    let worker = env.agent("worker-1", &[&role[..], &["--drivers.wasm.signers", &signer]].concat());
    worker.wait_until_ready();
    for version in ["one", "two"] {
        fs::write(env.path(version), module(version)).unwrap();
    }
    let push = |version: &str, key: &str| {
        control.cli(&["class", "push", "worker-1", "greet", version, "--version", version, "--key", key])
    };
    let call = || control.cli(&["class", "call", "worker-1", "greet", "run"]).exits_with(0).out;
    eventually("the worker is known", || (push("one", "build.key").code == 0).then_some(()));
    assert_eq!(call(), "one");
    let refused = push("two", "other.key").exits_with(1);
    assert!(refused.err.contains("policy does not allow the key"), "{refused:?}");
    push("two", "build.key").exits_with(0);
    assert_eq!(call(), "one", "a new version is not the default until it is switched to");
    let later = ["class", "call", "worker-1", "greet", "run", "--version", "two", "-o", "json"];
    let later = control.cli(&later).json();
    assert_eq!((&later["output"], &later["version"]), (&"two".into(), &"two".into()), "{later:#}");

    control.cli(&["class", "switch", "worker-1", "greet", "two"]).exits_with(0);
    assert_eq!(call(), "two");
    let back = control.cli(&["class", "rollback", "worker-1", "greet", "-o", "json"]).json();
    assert_eq!(back["default"], "one", "{back:#}");
    assert_eq!(call(), "one");
    control.cli(&["class", "rm", "worker-1", "greet", "two"]).exits_with(0);
    let listed = control.cli(&["class", "ls", "worker-1", "-o", "json"]).json();
    assert_eq!(listed[0]["versions"].as_array().unwrap().len(), 1, "{listed:#}");
    let absent = control.cli(&["class", "call", "worker-1", "greet", "walk"]).exits_with(1);
    assert!(absent.err.contains("no function with that name"), "{absent:?}");
    control.cli(&["class", "rollback", "worker-1", "nothing"]).exits_with(3);
    fs::write(env.path("broken"), "no module").unwrap();
    let broken = push("broken", "build.key").exits_with(1);
    assert!(broken.err.contains("invalid module"), "{broken:?}");
    let listed = control.cli(&["task", "ls", "--all", "-o", "json"]).json();
    let mut tasks = listed["tasks"].as_array().unwrap().iter();
    let pushed = tasks.find(|task| task["program"][2] == "broken").unwrap_or_else(|| panic!("{listed:#}"));
    let end = pushed["end"].as_str().unwrap();
    assert!(pushed["state"] == "failed" && end.contains("invalid module"), "{pushed:#}");
}
