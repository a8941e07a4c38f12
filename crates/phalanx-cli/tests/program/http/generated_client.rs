//! Tests that a client generated from the OpenAPI document operates a cluster.

use std::fs;
use std::path::Path;

use test_kit::TimedCommand;

use super::{JOB, Ui};
use crate::agents::TestEnv;
use crate::workers::Cluster;

/// Runs a program of the virtual environment that `cargo xtask test` installs, and returns its output.
pub(super) fn run_python(env: &TestEnv, program: &str, arguments: &[&str]) -> String {
    let program = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("python").join("bin").join(program);
    let output = env.other_program(&program).args(arguments).timed_output();
    let output =
        output.unwrap_or_else(|error| panic!("{}: {error}; run `cargo xtask test`", program.display()));
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{out}\n{err}");
    out.into_owned()
}

#[test]
#[ignore = "needs: openapi-python-client"]
fn python_client_applies_a_job_and_lists_nodes() {
    let env = TestEnv::new();
    let _cluster = Cluster::start(&env);
    let ui = Ui::start(&env);
    fs::write(env.path("openapi.json"), ui.site.get("v1/openapi.json").body).unwrap();
    fs::write(env.path("generator.yml"), "post_hooks: []").unwrap();
    fs::write(env.path("operate.py"), include_str!("generated_client.py")).unwrap();
    fs::write(env.path("web.toml"), JOB).unwrap();
    // The generator warns about each route or schema that it has to leave out.
    let generate = "generate --path openapi.json --config generator.yml --meta none --output-path phalanx_client \
                    --fail-on-warning";
    run_python(&env, "openapi-python-client", &generate.split_whitespace().collect::<Vec<_>>());
    let printed = run_python(
        &env,
        "python",
        &["operate.py", &format!("http://{}/v1", ui.site.address), &ui.site.token],
    );
    assert_eq!(printed, "web 1\ncontrol-1 control ready\nworker-1 worker ready\nweb\ncontrol True\n");
}
