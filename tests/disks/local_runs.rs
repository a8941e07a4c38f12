//! Tests of local runs on a small tmpfs.

use std::fs;

use test_kit::Launcher;
use tests::program;

use super::disk::Disk;

#[test]
#[ignore = "needs: mounts"]
fn standard_output_that_fills_the_temporary_directory_fails_only_its_item() {
    for flags in ["--local", "--local --in-place"] {
        let mut launcher = Launcher::temporary(program());
        let disk = Disk::mount(&launcher.path("disk"), "8m");
        launcher.variables.push(("TMPDIR", launcher.path("disk").display().to_string()));

        let line = format!(
            "batch run {flags} -j1 --out out --stdout {{}} -- head -c {{}} /dev/zero ::: 20000000 1500000"
        );
        disk.attach(&launcher).run(&Vec::from_iter(line.split(' '))).exits_with(1);
        assert_eq!(fs::metadata(launcher.path("out/1500000")).unwrap().len(), 1_500_000, "{flags}");
    }
}

#[test]
#[ignore = "needs: mounts"]
fn run_in_place_fails_if_its_standard_output_cannot_be_stored() {
    let mut launcher = Launcher::temporary(program());
    let disk = Disk::mount(&launcher.path("disk"), "64m");
    launcher.variables.push(("TMPDIR", launcher.path("disk").display().to_string()));

    // The output fits in the item's directory, but not in the node's store as well.
    let line = "batch run --local --in-place --out out -- seq {} ::: 5000000";
    let output = disk.attach(&launcher).run(&Vec::from_iter(line.split(' '))).exits_with(1);
    assert!(output.err.contains("the batch cannot continue"), "{}", output.err);
    assert!(output.err.contains("set TMPDIR"), "{}", output.err);
}

#[test]
#[ignore = "needs: mounts"]
fn run_fails_if_the_temporary_directory_stays_full() {
    for flags in ["--local", "--local --in-place"] {
        let mut launcher = Launcher::temporary(program());
        let disk = Disk::mount(&launcher.path("disk"), "64m");
        launcher.variables.push(("TMPDIR", launcher.path("disk").display().to_string()));

        let script = format!("cat /dev/zero >> {:?} || true", launcher.path("disk/fill"));
        let line = format!("batch run {flags} -j1 --range 1..4 --out out --stdout {{}} --script");
        let arguments = Vec::from_iter(line.split(' ').chain([script.as_str()]));
        let output = disk.attach(&launcher).run(&arguments).exits_with(1);
        assert!(output.err.contains("set TMPDIR"), "{flags}: {}", output.err);
    }
}

#[test]
#[ignore = "slow: an item must outlast the checks for a stall; needs: mounts"]
fn result_waits_for_the_space_of_a_running_item() {
    let mut launcher = Launcher::temporary(program());
    let disk = Disk::mount(&launcher.path("disk"), "200m");
    launcher.variables.push(("TMPDIR", launcher.path("disk").display().to_string()));

    let script = format!(
        r#"if [ "$item" = large ]; then
               head -c 120000000 /dev/zero > scratch; touch {gate:?}; sleep 15; rm scratch
           else
               until [ -e {gate:?} ]; do sleep 0.1; done; seq 4500000
           fi"#,
        gate = launcher.path("gate")
    );
    let line = "batch run --local --in-place -j2 --out out --script";
    let arguments = Vec::from_iter(line.split(' ').chain([&script, ":::", "large", "printing"]));
    disk.attach(&launcher).run(&arguments).exits_with(0);
}

#[test]
#[ignore = "slow: the worker's backoff must outlast the checks for a stall; needs: mounts"]
fn run_continues_once_the_disk_has_space_again() {
    const PIPELINE: &str = r#"
        edition = 2028
        [steps.fill]
        script = 'sleep 1; cat /dev/zero > scratch || true; truncate -s -500000 scratch; sleep 21; rm scratch; echo > $out'
        [steps.first]
        script = 'sleep 3; echo > $out'
        [steps.second]
        after = ["first"]
        script = 'echo > $out'
    "#;

    for flags in ["--local", "--local --in-place"] {
        let mut launcher = Launcher::temporary(program());
        let disk = Disk::mount(&launcher.path("disk"), "64m");
        launcher.variables.push(("TMPDIR", launcher.path("disk").display().to_string()));
        launcher.write("pipeline.toml", PIPELINE).unwrap();

        let line = format!("run {flags} --cores 0.5 --out out -f pipeline.toml");
        disk.attach(&launcher).run(&Vec::from_iter(line.split(' '))).exits_with(0);
    }
}
