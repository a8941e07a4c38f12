//! `cargo xtask bench`: compares Phalanx with common alternatives, on one machine and in one run.
//!
//! Every client and server is a separate process. Those written in Rust are this executable in another role,
//! with the same kind of runtime and the same number of threads. The main process sends workloads (*orders*)
//! to the Phalanx client and the baseline (*peer*) client alternately, so that background load affects both.
//! Only ratios are comparable between machines or runs; absolute values are not.

mod arguments;
mod client;
mod content;
mod helper;
mod install;
mod order;
mod peers;
mod report;
mod rows;
mod selection;
mod stolen;

use std::process::ExitCode;

use arguments::{Arguments, Task, USAGE};
use report::{Report, Row};
use stolen::CpuTimes;

/// The allocator of the `phalanx` binary, used here for all Rust baselines as well.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The rows of large clusters, which need no third-party program.
const FLEET_GROUPS: [&str; 4] = ["workers_", "items_", "kill_control", "join_control"];

/// Any benchmark error. Its message is shown as a note on the affected row.
pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

fn main() -> ExitCode {
    // Benchmark workers re-execute this binary as the supervisor of each program that they run.
    #[cfg(target_os = "linux")]
    phalanx_drivers::process::supervise_if_asked();
    let outcome = match Arguments::parse(std::env::args().skip(1)) {
        Ok(Task::Help) => {
            print!("{USAGE}");
            Ok(ExitCode::SUCCESS)
        }
        Ok(Task::Role(arguments)) => run_role(&arguments),
        Ok(Task::Measure(arguments)) => measure(&arguments),
        Err(error) => Err(error),
    };
    outcome.unwrap_or_else(|error| {
        eprintln!("bench: {error}");
        ExitCode::FAILURE
    })
}

/// Runs this process as a client or server, on tokio's default multi-threaded runtime.
fn run_role(arguments: &[String]) -> Result<ExitCode, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(peers::run_role(arguments))?;
    Ok(ExitCode::SUCCESS)
}

fn measure(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let has_no_baseline = |row: &String| FLEET_GROUPS.iter().any(|group| row.starts_with(group));
    if arguments.rows.is_empty() || !arguments.rows.iter().all(has_no_baseline) {
        install::install();
    }
    let mut report = Report::default();
    for group in rows::GROUPS {
        if !arguments.rows.is_empty() && !group.is_wanted(&arguments.rows) {
            continue;
        }
        eprintln!("bench: {}…", group.name);
        let before = CpuTimes::now();
        let found = group.run(arguments);
        let stolen = CpuTimes::now().zip(before).and_then(|(now, before)| now.note_since(before));
        for row in found {
            let row = stolen.iter().fold(row, Row::with_note);
            eprintln!("bench: {row}");
            report.rows.push(row);
        }
        // Write after each group, so that an interrupted run keeps its results.
        arguments.write(&report)?;
    }
    print!("{}", report::markdown(&report.rows));
    let names: Vec<&str> = report.rows.iter().map(|row| row.name.as_str()).collect();
    if let Some(prefix) = selection::unmatched(&arguments.rows, &names) {
        return Err(format!("no row's name starts with {prefix:?}").into());
    }
    Ok(if arguments.check && !report.holds() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
