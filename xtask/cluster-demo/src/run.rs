//! Runs the demo from loading its input to writing its report.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use crate::demo::{Demo, Quit, Screen};
use crate::options::Options;
use crate::report::Report;
use crate::work::{self, Work};
use crate::{AnyError, page};

/// Runs the demo. Returns whether all checks passed.
pub(crate) async fn run(options: Options) -> Result<bool, AnyError> {
    let directory = match &options.input {
        Some(directory) => directory.clone(),
        None => repository_of(&std::env::current_dir()?),
    };
    let files = work::load(&directory)?;
    if files.is_empty() {
        return Err(format!("no files found in {}", directory.display()).into());
    }
    let bytes: u64 = files.iter().map(|file| file.summary.bytes).sum();
    println!("input: {} files, {bytes} bytes, from {}", files.len(), directory.display());
    let is_live = !options.headless && std::io::stdout().is_terminal();
    let screen = if is_live { Some(Screen::open()?) } else { None };
    let work = Work::new(files, options.seed);
    let mut demo = Demo::new(work.progress(), screen)?;
    demo.prepare_scenarios(&options).await?;
    let outcome = demo.perform(&options, work).await;
    let outcome = match outcome {
        Err(error) if error.is::<Quit>() => demo.finish_after_quit().await,
        other => other,
    };
    // Restore the terminal first, because everything from here on is printed.
    let was_live = demo.screen.take().is_some();
    if was_live {
        demo.journal.lines.iter().for_each(|line| println!("{line}"));
        println!("stopping all processes …");
    }
    let orphans = demo.processes.stop().await;
    demo.clear_containers().await;
    let report = Report { orphans, ..demo.report(&options) };
    outcome?;
    let page = page::write(&demo, &report, &options);
    finish(&options, &report, &page)
}

/// Returns the nearest ancestor of `directory` that has a `Cargo.lock`, or `directory` itself if there is
/// none.
fn repository_of(directory: &Path) -> PathBuf {
    let root = directory.ancestors().find(|directory| directory.join("Cargo.lock").is_file());
    root.unwrap_or(directory).to_owned()
}

fn finish(options: &Options, report: &Report, page: &str) -> Result<bool, AnyError> {
    let json = serde_json::to_string_pretty(report)?;
    println!("\n{json}");
    if let Some(path) = &options.json {
        std::fs::write(path, format!("{json}\n"))?;
    }
    std::fs::write(&options.report, page)
        .map_err(|error| format!("cannot write {}: {error}", options.report.display()))?;
    let path = std::path::absolute(&options.report)?;
    println!("\nreport: {}", path.display());
    let failures = report.failures(options);
    if failures.is_empty() {
        println!("\neverything holds");
    } else {
        println!("\nDOES NOT HOLD: {}", failures.join("; "));
    }
    Ok(failures.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_input_is_the_enclosing_repository() {
        let elsewhere = tempfile::tempdir().unwrap();
        let below = elsewhere.path().join("src/inner");
        std::fs::create_dir_all(&below).unwrap();
        assert_eq!(repository_of(&below), below);
        std::fs::write(elsewhere.path().join("Cargo.lock"), "").unwrap();
        assert_eq!(repository_of(&below), elsewhere.path());
    }
}
