//! Tests of batches and pipelines over HTTP.

use serde_json::{Value, json};

use super::Ui;
use crate::agents::TestEnv;
use crate::workers::Cluster;

#[test]
fn queue_is_submitted_filled_and_read() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    let ui = Ui::start(&env);
    let site = &ui.site;
    let post = |path: &str, body: &Value| site.request("POST", path, &[], &body.to_string());
    let script = r#"printf "%$1s" end; printf kept >"$2/note"; [ "$1" != 0 ] || { echo oops >&2; exit 3; }"#;
    let command = ["sh", "-c", script, "sh", "{}", "{outdir}"];
    for (body, text) in [
        (json!({"command": command}), "no items"),
        (json!({"command": command, "range": "1..9..0"}), "empty"),
        (json!({"command": command, "items": ["a", ["b", "c"]]}), "item 2 has 2 values"),
        (json!({"command": ["sh", "{2}"], "range": "1..2"}), "refers to no value"),
        (json!({"command": command, "range": "1..2", "needs": {"cores": -1}}), "needs"),
    ] {
        assert!(post("v1/batch", &body).json_with(400)["error"].to_string().contains(text), "{body}");
    }
    let submit = json!({"name": "pad", "command": command, "range": "3..4", "open": true});
    assert_eq!(post("v1/batch", &submit).json_with(200)["items"], 2);
    post("v1/batch", &submit).json_with(409);
    for already_added in [0, 2] {
        let added = post("v1/batch/add", &json!({"name": "pad", "items": ["600000", "0"], "key": "k"}));
        let added = added.json_with(200);
        assert_eq!((&added["first"], &added["already_added"]), (&json!(3), &json!(already_added)));
    }
    post("v1/batch/add", &json!({"name": "pad", "items": ["1"], "key": "k"})).json_with(409);
    post("v1/batch/add", &json!({"name": "pad", "items": [["1", "2"]]})).json_with(400);
    site.post("v1/batch/close?name=pad").json_with(200);
    let batch = site.get("v1/batch/wait?name=pad").json_with(200);
    assert_eq!((&batch["state"], &batch["items"]), (&json!("failed"), &json!(4)), "{batch}");
    assert_eq!(site.get("v1/batches").json_with(200)[0]["succeeded"], 3);

    let failed = &site.get("v1/batch/results?name=pad&failed=true").json_with(200)[0];
    assert_eq!(
        (&failed["item"], &failed["cause"], &failed["values"]),
        (&json!(4), &json!("exit code 3"), &json!(["0"]))
    );
    assert_eq!(site.get("v1/batch/logs?name=pad&item=4").json_with(200)[0]["log"], "oops\n");
    assert_eq!(site.get("v1/batch/output?name=pad&item=2").body, " end");
    assert_eq!(site.get("v1/batch/output?name=pad&item=2&file=note").body, "kept");
    assert_eq!(site.get("v1/batch/output?name=pad&item=3").body.len(), 600_000);
    let tail = site.request("GET", "v1/batch/output?name=pad&item=3", &["Range: bytes=-4"], "");
    assert_eq!((tail.status, &*tail.body), (206, " end"));
    site.get("v1/batch/output?name=pad&item=2&file=other").json_with(404);
    site.request("DELETE", "v1/batch?name=pad", &[], "").json_with(200);
    site.get("v1/batch?name=pad").json_with(404);

    let command = ["sh", "-c", "cd $0; touch $(seq 1002); printf last >999", "{outdir}"];
    post("v1/batch", &json!({"name": "tree", "command": command, "range": "1..1"})).json_with(200);
    site.get("v1/batch/wait?name=tree").json_with(200);
    assert_eq!(site.get("v1/batch/results?name=tree").json_with(200)[0]["files"][1_001]["path"], "999");
    assert_eq!(site.get("v1/batch/output?name=tree&item=1&file=999").body, "last");
}

/// Returns a pipeline whose second step fails for one item, until the file `fixed` exists.
fn pipeline(env: &TestEnv) -> Value {
    let check = r#"[ "$(cat "$1")" != 2 ] || [ -e "$FIXED" ] || exit 3; cat "$1""#;
    json!({"name": "sum", "env": {"FIXED": env.path("fixed")}, "steps": {
        "make": {"range": "1..3", "command": ["sh", "-c", r#"echo "$1" >"$2""#, "sh", "{}", "{out}"]},
        "check": {"each": "make", "command": ["sh", "-c", check, "sh", "{in}"]},
        "report": {"after": ["check"], "command": ["sh", "-c", r#"sort "$1"/check/*"#, "sh", "{inputs}"]},
    }})
}

#[test]
fn pipeline_is_submitted_blocked_by_a_failure_and_retried() {
    let env = TestEnv::new();
    let cluster = Cluster::start(&env);
    let ui = Ui::start(&env);
    let site = &ui.site;
    let post = |body: &Value| site.request("POST", "v1/batch", &[], &body.to_string());
    let pipeline = pipeline(&env);
    for (step, key, value, text) in [
        ("make", "after", json!(["report"]), "cycle"),
        ("check", "each", json!("mkae"), "steps.check.each: unknown step"),
        ("check", "retries", json!("many"), "steps.check.retries: "),
        ("report", "items", json!([]), "steps.report.items: the list is empty"),
        ("make", "upload", json!(["data"]), "unknown field `upload`"),
        // The cluster refuses the last step, after it has stored the others.
        ("report", "retries", json!(1_001), "at most 1000 retries"),
    ] {
        let mut body = pipeline.clone();
        body["steps"][step][key] = value;
        let error = post(&body).json_with(400);
        assert!(error["error"].as_str().unwrap().contains(text), "{error}");
    }
    let twice = r#"{"steps": {"a": {"command": ["sh"]}, "a": {"command": ["cat"]}}}"#;
    assert!(site.request("POST", "v1/batch", &[], twice).json_with(400).to_string().contains("twice"));
    assert_eq!(site.get("v1/batches").json_with(200), json!([]));

    let id = post(&pipeline).json_with(200)["id"].as_str().unwrap().to_owned();
    post(&pipeline).json_with(409);
    let wait = || site.get("v1/batch/wait?name=sum&timeout=50s").json_with(200);
    let failed = wait();
    let summary = |step: &Value| json!([step["name"], step["each"], step["after"], step["state"]]);
    assert_eq!(
        failed["steps"].as_array().unwrap().iter().map(summary).collect::<Value>(),
        json!([
            ["sum:make", null, [], "succeeded"],
            ["sum:check", "make", [], "failed"],
            ["sum:report", null, ["check"], "upstream-failed"],
        ])
    );
    assert_eq!((&failed["state"], &failed["running"]), (&json!("failed"), &json!(0)));
    site.get("v1/batch/results?name=sum").json_with(400);
    assert_eq!(
        site.get("v1/batch/results?name=sum:check&failed=true").json_with(200)[0]["cause"],
        "exit code 3"
    );

    std::fs::write(env.path("fixed"), "").unwrap();
    site.post("v1/batch/retry?name=sum").json_with(200);
    assert_eq!(wait()["state"], "succeeded");
    assert_eq!(site.get("v1/batch/output?name=sum:report&item=1").body, "1\n2\n3\n");
    let timeline = site.get("v1/batch/timeline?name=sum").json_with(200);
    let attempts = |step: &str| timeline.as_array().unwrap().iter().filter(|it| it["step"] == step).count();
    assert_eq!(["make", "check", "report"].map(attempts), [3, 4, 1]);
    site.request("DELETE", "v1/batch?name=sum", &[], "").json_with(200);
    site.get("v1/batch?name=sum:make").json_with(404);

    let audit = cluster.cli(&["audit"]).exits_with(0).out;
    for action in ["sum:report", "start_batch", "retry_batch", "remove_batch"] {
        assert!(audit.lines().any(|line| line.contains(action) && line.contains(&id)), "{action}: {audit}");
    }
}

#[test]
fn script_gets_parameters_and_the_columns_of_an_earlier_step() {
    let env = TestEnv::new();
    let _cluster = Cluster::start_with_bash(&env);
    let ui = Ui::start(&env);
    for (items, status) in [(json!(["x", "x"]), 400), (json!(["x"]), 200)] {
        let steps = json!({
            "a": {"items": items, "columns": ["id"], "out_name": "{id}.{params.kind}", "script": "echo $kind"},
            "b": {"each_item": "a", "script": "echo $id ${in##*/} $(< $in)"},
        });
        let body = json!({"name": "p", "params": {"kind": "txt"}, "steps": steps});
        ui.site.request("POST", "v1/batch", &[], &body.to_string()).json_with(status);
    }
    ui.site.get("v1/batch/wait?name=p").json_with(200);
    assert_eq!(ui.site.get("v1/batch/output?name=p:b&item=1").body, "x x.txt txt\n");
}
