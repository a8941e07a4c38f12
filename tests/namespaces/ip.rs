//! A wrapper for the `ip` command, which creates namespaces and links.

use std::io::Write;
use std::process::{Command, Output, Stdio};

/// The advice shown if the network cannot be set up.
pub(crate) const NEEDS_ROOT: &str = "these tests create network namespaces and need root; skip the test binary `namespaces` if that is \
     not possible";

/// Runs `ip` with `arguments` and returns its stdout.
///
/// # Panics
/// Panics if the command fails.
pub(crate) fn ip(arguments: &[&str]) -> String {
    let mut command = Command::new("ip");
    check(&arguments.join(" "), command.args(arguments).output())
}

/// Runs a batch of `ip` commands in a namespace, one per element of `lines`.
pub(crate) fn ip_in(namespace: &str, lines: &[String]) {
    let mut command = Command::new("ip");
    command.args(["-n", namespace, "-batch", "-"]);
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let output = child.and_then(|mut child| {
        let mut input = child.stdin.take().expect("stdin is piped");
        input.write_all((lines.join("\n") + "\n").as_bytes())?;
        drop(input);
        child.wait_with_output()
    });
    check(&format!("-n {namespace}: {}", lines.join("; ")), output);
}

fn check(what: &str, output: std::io::Result<Output>) -> String {
    let output =
        output.expect("cannot run `ip`: install the Debian package iproute2, as `cargo xtask test` does");
    assert!(
        output.status.success(),
        "`ip {what}` failed: {}; {NEEDS_ROOT}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}
