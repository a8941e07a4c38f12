//! The workspace's development tasks, run as `cargo xtask TASK`.
//!
//! They include the checks that a change must pass (`test`, `lint`) and the demo (`cluster-demo`). They are
//! written in Rust, so that they run wherever the project builds. This file only dispatches to a task.

mod api;
mod bench;
mod cargo;
mod cluster_demo;
mod compat;
mod cross;
mod fuzz;
mod instructions;
mod interpreters;
mod lab;
mod nemesis;
mod package;
mod python;
mod release;
mod semver;
mod sim;
mod test;
mod tidy;
mod workspace;

use std::process::ExitCode;

use workspace::Workspace;

/// The help text, which is also printed when no task is given.
const USAGE: &str = "cargo xtask TASK

  test [--quick [SELECTION] | --full | --extended] [--list] [--keep-going] [--only STEP]…
      run the tests that this machine can run, and name the others; changes nothing outside the checkout
        --quick       test and lint only the changed packages, or this selection:
                      [--package NAME]… [--lib] [--bin NAME]… [--test NAME]… [PART_OF_A_TEST_NAME]…
        --full        also run the lints and the slow checks: WebAssembly, simulations, mutants, upgrades
        --extended    run only the longest checks: the large models, and compatibility with all releases
        --list        print the steps and their commands without running them
        --keep-going  run the remaining steps after a failure
        --only STEP   run only the steps whose name starts with this word; may be repeated
  lint [--list] [--keep-going] [--only STEP]…
      check the format, the conventions, the lints of Rust and Python, the documentation and the public API
  install-tools [--full]
      install the servers and Python versions without which some tests are skipped; needs root on Debian or Ubuntu
        --full        also install those of `test --full`, such as Slurm
  tidy
      check the workspace's conventions, and list its longest files and functions
  cluster-demo [ARGUMENT]…
      run a workload on a cluster of real processes on this machine, while nodes are killed and added;
      cargo xtask cluster-demo --help lists its arguments
  sim [ARGUMENT]…
      run simulated clusters with injected faults, each on one thread and in virtual time;
      cargo xtask sim --help lists its arguments
  lab COMMAND
      start an uneven cluster in network namespaces, run commands on its hosts, and inject faults; needs root;
      cargo xtask lab --help lists its commands
  nemesis [--seed N] [--seconds N] [--workload NAME] [--items N] [--program PATH]
      inject faults into a cluster of real processes in network namespaces, and check its guarantees; needs root
        --seed N         derive the fault schedule from this number (default: 1)
        --seconds N      inject faults for this long (default: 20)
        --workload NAME  run this workload: jobs (default), registers or batch
        --items N        compress this many files in the batch workload (default: 2000)
        --program PATH   use this prebuilt executable instead of building one
  bench [ARGUMENT]…
      compare the performance of Phalanx with alternatives (TCP, TLS, QUIC, gRPC, NATS, Erlang);
      cargo xtask bench --help lists its arguments
  python [--no-build] [--oldest | --lint] [PYTEST_ARGUMENT]…
      install a wheel of the debug executable in a virtual environment, and run pytest on the newest available Python;
      --oldest runs a short test on the oldest supported one instead, and --lint runs ruff and mypy
  fuzz [--seconds N] [TARGET]…
      fuzz the decoders of untrusted input, for ten seconds each by default
  instructions [--write]
      count the instructions of the hot paths, and compare them with the recorded counts; needs valgrind
  check-macos
      type-check the CLI and the facade for macOS on Apple silicon
  release [--arch NAME] [--profile PROFILE | --program PATH] [--check]
      build the tarball, the .deb, the wheel, a bill of materials and checksums in target/release-VERSION
        --arch NAME        build only for x86_64 or aarch64 (default: both)
        --profile PROFILE  build with this cargo profile (default: dist)
        --program PATH     package this prebuilt executable, which must have all features
        --check            install each package in a minimal Debian system and run a batch; needs root
  compat REVISION [--program PATH] [--without-examples] [--without-tests]
      check that the nodes, CLI and examples of an earlier version work with this one; takes minutes
        --program PATH      use this prebuilt executable of the earlier version
        --without-examples  skip the examples
        --without-tests     skip the tests of the executable, which run only for the latest release
  package
      package and verify the published crates, and check a build without the lock file
  semver REVISION
      compare every published crate with a release; needs cargo-semver-checks
  record-api REVISION
      record the public API of a release, which `cargo xtask lint` then checks for breaking changes
  help
      print this help
";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (task, rest) = match arguments.split_first() {
        Some((task, rest)) => (task.as_str(), rest),
        None => ("help", &[][..]),
    };
    let outcome = match task {
        "test" => test::run(rest),
        "lint" => test::lint(rest),
        "install-tools" => test::install::run(rest),
        "tidy" => tidy::run(rest),
        "cluster-demo" => cluster_demo::run(rest),
        "sim" => sim::run(rest),
        "lab" => lab::run(rest),
        "nemesis" => nemesis::run(rest),
        "bench" => bench::run(rest),
        "python" => python::run(rest),
        "fuzz" => fuzz::run(rest),
        "instructions" => instructions::run(rest),
        "release" => release::run(rest),
        "check-macos" => cross::check_macos(rest),
        "compat" => compat::run(rest),
        "package" => package::run(),
        "semver" => semver::run(rest),
        "record-api" => api::record(rest),
        "help" | "--help" | "-h" => {
            print!("{USAGE}");
            Ok(ExitCode::SUCCESS)
        }
        unknown => Err(format!("unknown task {unknown:?}; see `cargo xtask help`")),
    };
    outcome.unwrap_or_else(|error| {
        eprintln!("error: {error}");
        ExitCode::FAILURE
    })
}
