//! Helpers that run the demo executable on generated input files.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::Value;

/// Runs the demo headless until its scenarios are complete. Returns its output and JSON report.
pub(crate) fn demo(directory: &Path, arguments: &[&str]) -> (Output, Value) {
    let json = directory.join("out.json");
    let output = Command::new(env!("CARGO_BIN_EXE_cluster-demo"))
        .args(["--headless", "--seconds", "1", "--json"])
        .arg(&json)
        .arg("--report")
        .arg(page(directory))
        .args(arguments)
        .output()
        .expect("the demo executable can be run");
    let report = std::fs::read_to_string(&json).ok().and_then(|text| serde_json::from_str(&text).ok());
    (output, report.unwrap_or_default())
}

/// Returns the path of the HTML report.
pub(crate) fn page(directory: &Path) -> PathBuf {
    directory.join("page.html")
}

/// Creates the input files, including an empty one and one of several chunks. Returns their directory.
pub(crate) fn input(directory: &Path) -> String {
    let input = directory.join("input");
    std::fs::create_dir(&input).expect("the input directory can be created");
    for number in 0..40_usize {
        let text = format!("line {number} of some words\n").repeat(number * number);
        std::fs::write(input.join(format!("{number}.txt")), text).expect("the input file can be written");
    }
    std::fs::write(input.join("large"), vec![b'x'; 3 << 20]).expect("the input file can be written");
    input.display().to_string()
}

pub(crate) fn assert_passed((output, report): &(Output, Value)) {
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stdout}\n{stderr}");
    assert_eq!(report["verified"], true, "{stdout}");
    assert_eq!(report["files"], 41, "{stdout}");
    assert!(report["events"].as_u64() > Some(0) && report["passes"].as_u64() > Some(0), "{stdout}");
    for key in ["mismatches", "duplicates", "gaps", "orphans"] {
        assert_eq!(report[key], 0, "{key}: {stdout}\n{stderr}");
    }
}

pub(crate) fn assert_has_findings((output, report): &(Output, Value), findings: &[&str]) {
    for finding in findings {
        assert!(report[finding].is_object(), "{finding}: {}", String::from_utf8_lossy(&output.stdout));
    }
}
