//! Tests of the routes that call a worker's key-value, WebAssembly and Docker drivers.

use serde_json::json;

use super::Ui;
use super::client::Site;
use super::protection::agent_with;
use crate::agents::TestEnv;
use crate::workers::Cluster;

#[test]
fn keys_are_written_listed_and_removed() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    let ui = Ui::start(&env);
    let key = |method, query: &str, body| {
        ui.site.request(method, &format!("v1/kv/key?node=worker-1&key={query}"), &[], body)
    };
    let stored = key("PUT", "a&if_absent=true", "day").json_with(200);
    let if_version = format!("a&if_version={}", stored["version"].as_str().unwrap());
    key("PUT", "a&if_absent=true", "dusk").json_with(409);
    key("PUT", &format!("{if_version}&if_absent=true"), "dusk").json_with(400);
    let stored = key("PUT", &if_version, "night").json_with(200);
    let expected = json!({"key": "a", "version": stored["version"], "value": "night", "value_hex": null});
    assert_eq!(key("GET", "a", "").json_with(200), expected);

    key("PUT", "b", "").json_with(200);
    let first = ui.site.get("v1/kv/keys?node=worker-1&limit=1");
    assert_eq!(first.json_with(200), json!([{"key": "a", "version": stored["version"], "value_bytes": 5}]));
    let next = first.header("link").unwrap().split(['<', '>']).nth(1).unwrap();
    let second = ui.site.get(&format!("v1/kv/keys{next}"));
    assert_eq!((&second.json_with(200)[0]["key"], second.header("link")), (&json!("b"), None));

    key("DELETE", &if_version, "").json_with(409);
    assert_eq!(key("DELETE", "a", "").json_with(200)["removed"], true);
    key("GET", "a", "").json_with(404);
}

/// The agent has no driver, so the Docker routes are tested only up to the worker.
#[test]
fn routes_require_the_run_role_and_name_a_disabled_driver() {
    let env = TestEnv::new();
    let (agent, site) = agent_with(&env, &[]);
    let token = agent.cli(&["token", "create", "board", "--may", "read"]).exits_with(0).out;
    let reader = Site { token: token.trim().to_owned(), ..site.clone() };
    for (method, path, body) in [
        ("GET", "kv/keys?node=control-1", ""),
        #[cfg(feature = "wasm")]
        ("GET", "wasm/modules?node=control-1", ""),
        #[cfg(feature = "docker")]
        ("GET", "docker/images?node=control-1", ""),
        #[cfg(feature = "docker")]
        ("POST", "docker/image/pull?node=control-1&image=busybox", ""),
        #[cfg(feature = "docker")]
        ("POST", "docker/container/run", r#"{"node": "control-1", "image": "busybox", "ports": ["80:80"]}"#),
        #[cfg(feature = "docker")]
        ("DELETE", "docker/container?node=control-1&container=0a", ""),
    ] {
        reader.request(method, &format!("v1/{path}"), &[], body).json_with(403);
        let error = site.request(method, &format!("v1/{path}"), &[], body).json_with(409);
        let key = format!("set drivers.{}.", path.split('/').next().unwrap());
        assert!(error["error"].as_str().unwrap().contains(&key), "{path}: {error}");
    }
    if cfg!(feature = "docker") {
        assert_eq!(site.get("v1/docker/stats").json_with(200), json!({"containers": [], "silent": []}));
        let named = site.get("v1/docker/containers?node=control-1").json_with(200);
        assert_eq!(named, json!({"containers": [], "silent": ["control-1"]}));
        site.request("POST", "v1/docker/container/exec", &[], r#"{"task": "7", "command": ["df"]}"#)
            .json_with(404);
    }
}

#[cfg(feature = "wasm")]
#[test]
fn modules_are_called_switched_and_removed() {
    const ECHO: &str = r#"(module (memory (export "memory") 1)
        (func (export "phalanx_alloc") (param i32) (result i32) (i32.const 1024))
        (func (export "run") (param i32 i32) (result i64)
            (i64.or (i64.const 0x40000000000) (i64.extend_i32_u (local.get 1)))))"#;
    let env = TestEnv::new();
    let key = env.run(&["class", "keygen", "build.key"]).exits_with(0).out;
    let (agent, site) = agent_with(&env, &["--drivers.wasm.signers", &format!("build={}", key.trim())]);
    std::fs::write(env.path("echo"), wat::parse_str(ECHO).unwrap()).unwrap();
    for version in ["1", "2"] {
        let push = ["class", "push", "control-1", "echo", "echo", "--version", version, "--key", "build.key"];
        crate::agents::eventually("the module is pushed", || (agent.cli(&push).code == 0).then_some(()));
    }
    let request = |method, path: &str, body| {
        site.request(method, &format!("v1/wasm/{path}&node=control-1&module=echo"), &[], body).json_with(200)
    };
    assert_eq!(request("POST", "module/switch?version=2", "")["default"], "2");
    let called = request("POST", "module/call?function=run", "hello");
    assert_eq!((&called["output"], &called["version"]), (&json!("hello"), &json!("2")));
    assert_eq!(request("POST", "module/rollback?from=2", "")["default"], "1");
    assert_eq!(request("DELETE", "module?version=2", "")["removed"], true);
    let modules = site.get("v1/wasm/modules?node=control-1").json_with(200);
    assert_eq!(modules[0]["versions"].as_array().unwrap().len(), 1, "{modules}");
}
