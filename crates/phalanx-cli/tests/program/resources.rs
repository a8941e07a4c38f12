//! Tests that configure a worker's resources, reserve them, and show them.

use serde_json::json;

use crate::agents::{TestEnv, eventually};
use crate::workers::{Cluster, via_control};

#[test]
fn configured_resources_are_reserved_and_shown() {
    let mut env = TestEnv::new();
    env.variables.push(("CUDA_VISIBLE_DEVICES", "a,b".to_owned()));
    let mut cluster = Cluster::start(&env);
    let config = std::fs::read_to_string(env.path("worker.toml")).unwrap();
    let resources = "resources = { cores = 2, gpu = ['a', 'b'] }\n";
    std::fs::write(env.path("worker.toml"), resources.to_owned() + &config).unwrap();
    cluster.restart_worker(&env);
    let gpu =
        || cluster.cli(&["node", "describe", "worker-1", "-o", "json"]).json()["resources"]["gpu"].clone();
    eventually("the control node knows the resources", || (gpu()["total"] == 2.0).then_some(()));

    let job =
        "name = 'half'\ncount = 1\n[needs]\ngpu = 0.5\n[process]\nprogram = 'sleep'\narguments = ['600']\n";
    std::fs::write(env.path("half.toml"), job).unwrap();
    cluster.cli(&["job", "apply", "half.toml"]).exits_with(0);
    eventually("the job has its GPU", || (gpu() == json!({"used": 0.5, "total": 2.0})).then_some(()));
    for command in [&["node", "describe", "worker-1"][..], &["top"], &["task", "explain"]] {
        let shown = cluster.cli(command).exits_with(0).out;
        assert!(shown.contains("cores 0/2, gpu 0.5/2"), "{shown}");
    }
    let explained = cluster.cli(&["task", "explain", "--needs", "gpu=2"]).exits_with(0).out;
    assert!(explained.contains("does not have gpu=2 free now"), "{explained}");

    let run = |options: &[&str]| {
        let command = [&["task", "run", "--follow"], options].concat();
        env.run(&via_control(&command, &["sh", "-c", "echo $CUDA_VISIBLE_DEVICES"]))
    };
    assert_eq!(run(&["--needs", "gpu=1"]).exits_with(0).out, "b\n");
    assert_eq!(run(&["worker-1"]).exits_with(0).out, "a,b\n", "inherited from the agent");
    assert!(run(&["--needs", "cores=48"]).exits_with(3).err.contains("less than cores=48"));
    assert!(run(&["worker-1", "--needs", "cores=48"]).exits_with(1).err.contains("has only cores=2"));
    run(&["--needs", "cores=-1"]).exits_with(2);
}

#[test]
#[ignore = "needs: Landlock"]
fn landlock_confines_tasks_and_join_lines_inherit_it() {
    let mut env = TestEnv::new();
    env.variables.push(("PHALANX_DRIVERS_PROCESS_ISOLATION", "required".to_owned()));
    let cluster = Cluster::start(&env);
    assert!(cluster.cli(&["node", "describe", "worker-1"]).exits_with(0).out.contains("isolation="));
    assert!(cluster.cli(&["invite", "workers"]).exits_with(0).out.contains("init --shared"));
    let run = |script: &str| env.run(&via_control(&["exec", "worker-1"], &["sh", "-c", script]));
    run("echo kept > file && mktemp").exits_with(0);
    assert_eq!(run("cat file; ls -A $TMPDIR").exits_with(0).out, "kept\n");
    run("test -f ~/file && mkdir ~/.cache && printenv PATH").exits_with(0);
    let denied = run(&format!("cat {}", env.path("worker.toml").display())).exits_with(1);
    assert!(denied.err.contains("drivers.process.writable"), "{}", denied.err);
}
