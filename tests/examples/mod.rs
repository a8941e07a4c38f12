//! Runs the examples that finish quickly and checks their output.

mod conference;
mod http;
mod queue_service;

use std::process::Command;

use test_kit::TimedCommand;

/// Runs an example, asserts that it succeeds and returns its stdout.
fn stdout_of(name: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_program-examples"));
    let output = command.env("EXAMPLE", name).timed_output().expect("the example should start");
    let [out, err] = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
    assert!(output.status.success(), "{name}: {out}{err}");
    out
}

/// Removes all whitespace, because the READMEs format the program more compactly than rustfmt does.
fn without_whitespace(text: &str) -> String {
    text.split_whitespace().collect()
}

#[test]
fn readme_example_matches_double_and_prints_42() {
    let (_, program) = include_str!("../../examples/double.rs")
        .split_once("\n\n")
        .expect("a blank line should follow the header comment");
    let program = program.replace("pub(crate) ", "");
    let pages = [
        include_str!("../../README.md"),
        include_str!("../../crates/phalanx/README.md"),
        include_str!("../../crates/phalanx-core/README.md"),
    ];
    assert!(
        pages.iter().all(|page| without_whitespace(page).contains(&without_whitespace(&program))),
        "a README differs from double.rs"
    );
    assert_eq!(stdout_of("double"), "42\n");
}

/// The four crates may not depend on the adapters, whose doc tests therefore run these examples.
#[test]
fn first_example_of_each_single_crate_is_one_of_the_adapters_and_is_short() {
    let tested = include_str!("../../crates/phalanx-adapters/README.md");
    for (page, lines_max) in [
        (include_str!("../../crates/phalanx-membership/README.md"), 30),
        (include_str!("../../crates/phalanx-placement/README.md"), 40),
        (include_str!("../../crates/phalanx-jobs/README.md"), 40),
        (include_str!("../../crates/phalanx-transport/README.md"), 40),
    ] {
        let (_, rest) = page.split_once("```rust").expect("the page has an example");
        let rest = rest.strip_prefix(",ignore\n").expect("the first example uses the adapters");
        let (program, _) = rest.split_once("```").expect("the example ends");
        assert!(
            tested.contains(&format!("```rust\n{program}```")),
            "the adapters lack this example:\n{program}"
        );
        assert!(program.lines().count() <= lines_max, "{program}");
    }
}

#[test]
fn transcode_task_accepts_commands() {
    let stdout = stdout_of("transcode");
    let lines: Vec<&str> = stdout.lines().filter(|line| !line.starts_with("  ")).collect();
    let starts = ["reads h264: true", "paused after ", "resumed after ", "finished: "];
    assert_eq!(lines.len(), starts.len(), "{stdout}");
    assert!(std::iter::zip(lines, starts).all(|(line, start)| line.starts_with(start)), "{stdout}");
    assert!(stdout.contains("  camera-7: frame 1 is done"), "{stdout}");
}

#[test]
fn task_accepts_commands_and_a_transfer() {
    assert!(stdout_of("task_and_commands").contains("lift-off from pad-39a"));
}

#[test]
fn workers_are_listed_and_selected_by_label() {
    let stdout = stdout_of("labels");
    assert!(stdout.contains("a picture by cam-1\n  a picture by cam-2"), "{stdout}");
}

#[test]
fn subscribers_receive_live_and_retained_messages() {
    let stdout = stdout_of("topics");
    let lines = [
        "plant/7/heat: 21.5 °C",
        "plant/7/heat: 21.5 °C, retained",
        "workers/corinth/heat: 19 °C, from a worker",
    ];
    assert_eq!(stdout.lines().collect::<Vec<_>>(), lines);
}

#[test]
fn batch_outlives_the_node_that_submitted_it() {
    assert_eq!(stdout_of("batch"), "9592 primes below 100000\n");
}

#[test]
fn leadership_passes_to_another_node_with_a_greater_token() {
    let stdout = stdout_of("leader_election");
    let terms = stdout.lines().filter_map(|line| line.split_once(" leads with token "));
    let terms: Vec<(&str, u64)> =
        terms.map(|(name, token)| (name, token.parse().expect("a token should be a number"))).collect();
    assert_eq!(terms.len(), 3, "{stdout}");
    assert!(terms.windows(2).all(|pair| pair[0].0 != pair[1].0 && pair[0].1 < pair[1].1), "{stdout}");
}

#[test]
fn each_sample_is_counted_once_despite_a_killed_worker() {
    let stdout = stdout_of("time_series");
    assert!(
        stdout.contains("\n600 samples inserted, 600 counted once, 0 counted more than once\n"),
        "{stdout}"
    );
    // 600 samples, 30 s apart, span five hours. Each machine has a third of the samples.
    let hours: Vec<&str> = stdout.lines().skip_while(|line| !line.starts_with("hour")).skip(1).collect();
    assert_eq!(hours.len(), 5, "{stdout}");
    assert_eq!(hours[0], "   0     40  20.02  22.36  21.19", "{stdout}");
}

#[test]
fn workers_grow_and_shrink_with_the_queue() {
    assert_eq!(
        stdout_of("autoscale"),
        "the queue is long: 3 workers\nthe sum is 338350\nthe queue is empty: 0 workers\n"
    );
}
