//! Tests that saved results survive a power cut. A copy of a mounted image has only what has reached the device.

use std::fs;
use std::process::Command;

use test_kit::{CommandOutput, Launcher};
use tests::program;

use crate::disks::disk::Disk;

/// Runs a command that saves files in `disk`, cuts the power, and returns the disk as it is after a restart.
fn cut_power_after(launcher: &Launcher, command: impl FnOnce(&Launcher) -> CommandOutput) -> Disk {
    let image = launcher.path("disk.img");
    CommandOutput::of(Command::new("mkfs.ext4").arg(&image).arg("16M")).unwrap().exits_with(0);
    let disk = Disk::mount_image(&launcher.path("disk"), &image);

    command(&disk.attach(launcher));

    let copy = launcher.path("restarted.img");
    fs::copy(&image, &copy).unwrap();
    Disk::mount_image(&launcher.path("restarted"), &copy)
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
#[ignore = "needs: mounts, loop devices"]
fn downloaded_files_survive() {
    let launcher = Launcher::temporary(program()).with_secrets().unwrap();
    let root = launcher.directory.to_str().unwrap();
    let node = launcher.agent("c1", &["--drivers.process.programs", "seq", "--drivers.process.roots", root]);
    node.wait_until_ready();
    node.cli(&words("batch run --name counts --detach --range 1..2 --stdout {}/n -- seq {}")).exits_with(0);

    let get = words("batch get counts disk/new/out --follow");
    let disk = cut_power_after(&launcher, |it| it.cli("c1", &get).exits_with(0));
    assert_eq!(fs::read_to_string(disk.path("new/out/1/n")).unwrap(), "1\n");
    assert_eq!(fs::read_to_string(disk.path("new/out/2/n")).unwrap(), "1\n2\n");
}

#[test]
#[ignore = "needs: mounts, loop devices"]
fn files_of_a_failed_local_pipeline_survive() {
    let launcher = Launcher::temporary(program());
    let steps = r#"[steps]
        count = { range = "1..2", command = ["seq", "{}"] }
        find = { each = "count", command = ["grep", "2", "{in}"] }"#;
    launcher.write("steps.toml", steps).unwrap();

    let run = words("batch run --local -f steps.toml --out disk/out");
    let disk = cut_power_after(&launcher, |it| it.run(&run).exits_with(1));
    assert_eq!(fs::read_to_string(disk.path("out/.steps/count/1")).unwrap(), "1\n");
    assert_eq!(fs::read_to_string(disk.path("out/find/2")).unwrap(), "2\n");
}
