//! Runs `tests/routes/compare.py`, which checks that generated pipelines give the same answer by every route.

use crate::agents::{CommandOutput, TestEnv};
use crate::page::project;
use crate::workers::Cluster;

/// `ROUTES_SEED` selects another pipeline.
fn compare(mut env: TestEnv, route: &str) {
    let cache = env.path("cache").display().to_string();
    env.variables.push(("XDG_CACHE_HOME", cache));
    let seed = std::env::var("ROUTES_SEED").unwrap_or_else(|_| "1".to_owned());

    let script = project().join("tests/routes/compare.py");
    let mut command = env.wrapped(&["python3", "-B", script.to_str().unwrap()]).command(&[&seed, route]);
    CommandOutput::of(&mut command).unwrap().exits_with(0);
}

#[test]
#[ignore = "needs: python3"]
fn local_run_equals_a_sequential_loop() {
    compare(TestEnv::new(), "--local");
}

#[test]
#[ignore = "needs: python3"]
fn run_on_a_cluster_equals_a_sequential_loop() {
    let env = TestEnv::new();
    let _cluster = Cluster::start_with_bash(&env);
    let route = format!("--socket {}", env.path("control-1.sock").display());
    compare(env, &route);
}

#[test]
#[ignore = "needs: python3"]
fn run_in_place_equals_a_sequential_loop() {
    let env = TestEnv::new();
    let _cluster = Cluster::start_with_bash(&env);
    let route = format!("--in-place --socket {}", env.path("control-1.sock").display());
    compare(env, &route);
}
