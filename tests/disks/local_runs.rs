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
    let line = "batch run --local --in-place --out out -- head -c {} /dev/urandom ::: 40000000";
    let output = disk.attach(&launcher).run(&Vec::from_iter(line.split(' '))).exits_with(1);
    assert!(output.err.contains("the batch cannot continue"), "{}", output.err);
    assert!(output.err.contains("set TMPDIR"), "{}", output.err);
}
