//! Tests of the routes that manage data sets.

use serde_json::json;

use super::client::Site;
use super::protection::agent_with;
use crate::agents::{TestEnv, eventually};

#[test]
fn a_set_is_created_inspected_and_removed() {
    let env = TestEnv::new();
    let dir = env.path("disk");
    let data = ["--drivers.data.folder", dir.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
    let (agent, site) = agent_with(&env, &data);
    let put = |path: &str, body: &str| site.request("PUT", path, &[], body);
    let delete = |path: &str| site.request("DELETE", path, &[], "");

    let created = put("v1/data/set?set=s&replicas=1&keep=400d&rank=cpu", "").json_with(200);
    assert_eq!((&created["copies"], &created["keep_seconds"]), (&json!(1), &json!(400 * 86_400)));
    let changed = put("v1/data/set?set=s&change=true&unset=keep", "").json_with(200);
    assert_eq!((&changed["rank"], &changed["keep_seconds"]), (&json!("cpu"), &json!(null)));
    assert_eq!(site.get("v1/data").json_with(200), json!([changed]));
    for invalid in ["replicas=9", "rank=size", "unset=replicas"] {
        put(&format!("v1/data/set?set=t&{invalid}"), "").json_with(400);
    }

    for (name, body) in [("d/a", "1"), ("d/a", "22"), ("d/b", "3"), ("dog", "4")] {
        put(&format!("v1/data?name=s/{name}"), body).json_with(200);
    }
    assert_eq!(site.get("v1/data/history?name=s/d/a").json_with(200)[0]["bytes"], 2);
    eventually("the set is healthy", || {
        (site.get("v1/data/health?set=s").json_with(200)["state"] == "healthy").then_some(())
    });
    let scrub = site.post("v1/data/scrub").json_with(200);
    assert_eq!((&scrub["workers"][0]["damaged"], &scrub["unavailable"]), (&json!(0), &json!([])));
    assert_eq!(site.get("v1/data/orphans").json_with(200), json!({"sets": [], "silent": []}));
    assert_eq!(site.post("v1/data/adopt?set=s").json_with(200)["found"], json!(null));
    assert_eq!(site.post("v1/data/accept-loss?set=s").json_with(200)["shards"], json!([]));
    assert_eq!(delete("v1/data/objects?place=s/d").json_with(200), json!({"removed": 2}));
    assert_eq!(site.get("v1/data?place=s").json_with(200)[0]["name"], "dog");
    site.post("v1/data/move?set=s").json_with(400);
    assert_eq!(site.post("v1/data/move?set=s&from=other&deadline=30s").json_with(200)["avoided"], true);
    assert_eq!(site.post("v1/data/move?set=s&allow=other").json_with(200)["avoided"], false);

    let token = agent.cli(&["token", "create", "board", "--may", "read"]).exits_with(0).out;
    let reader = Site { token: token.trim().to_owned(), ..site.clone() };
    reader.get("v1/data/health?set=s").json_with(200);
    for (method, path) in [
        ("PUT", "set?set=t"),
        ("DELETE", "set?set=s"),
        ("POST", "move?set=s&from=control-1"),
        ("POST", "adopt?set=s"),
        ("POST", "scrub?set=s"),
        ("POST", "accept-loss?set=s"),
        ("POST", "acknowledge?node=control-1"),
    ] {
        reader.request(method, &format!("v1/data/{path}"), &[], "").json_with(403);
    }

    assert_eq!(delete("v1/data/set?set=s").json_with(200), json!({"set": "s", "removed": true}));
    site.get("v1/data/health?set=s").json_with(404);
    let audit = agent.cli(&["audit"]).exits_with(0).out;
    assert!(audit.lines().any(|line| line.contains("anna") && line.contains("remove_data_set")), "{audit}");
}
