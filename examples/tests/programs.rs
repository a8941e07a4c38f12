//! Runs the examples that finish quickly and checks their output.

use std::process::Command;

/// Runs a program, asserts that it succeeds and returns its stdout.
fn printed_by(program: &str) -> String {
    let output = Command::new(program).output().expect("the example should start");
    let [out, err] = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
    assert!(output.status.success(), "{program}: {out}{err}");
    out
}

/// Removes all whitespace, because the READMEs format the program more compactly than rustfmt does.
fn dense(text: &str) -> String {
    text.split_whitespace().collect()
}

#[test]
fn the_program_on_the_front_page_prints_its_answer() {
    let (_, program) = include_str!("../double.rs")
        .split_once("\n\n")
        .expect("a blank line should follow the header comment");
    let pages = [include_str!("../../README.md"), include_str!("../../crates/phalanx/README.md")];
    assert!(
        pages.iter().all(|page| dense(page).contains(&dense(program))),
        "a README differs from double.rs"
    );
    assert_eq!(printed_by(env!("CARGO_BIN_EXE_double")), "42\n");
}

#[test]
fn a_running_task_takes_commands() {
    let said = printed_by(env!("CARGO_BIN_EXE_transcode"));
    let lines: Vec<&str> = said.lines().filter(|line| !line.starts_with("  ")).collect();
    let starts = ["reads h264: true", "paused after ", "resumed after ", "finished: "];
    assert_eq!(lines.len(), starts.len(), "{said}");
    assert!(std::iter::zip(lines, starts).all(|(line, start)| line.starts_with(start)), "{said}");
    assert!(said.contains("  camera-7: frame 1 is done"), "{said}");
}

#[test]
fn a_task_takes_commands_and_a_transfer() {
    assert!(printed_by(env!("CARGO_BIN_EXE_task_and_commands")).contains("lift-off from pad-39a"));
}

#[test]
fn workers_are_listed_and_chosen_by_their_labels() {
    let said = printed_by(env!("CARGO_BIN_EXE_labels"));
    assert!(said.contains("a picture by cam-1\n  a picture by cam-2"), "{said}");
}

#[test]
fn what_is_published_comes_to_subscribers_and_the_last_word_to_later_ones() {
    let said = printed_by(env!("CARGO_BIN_EXE_topics"));
    let lines = [
        "plant/7/heat: 21.5 °C",
        "plant/7/heat: 21.5 °C, retained",
        "workers/corinth/heat: 19 °C, from a worker",
    ];
    assert_eq!(said.lines().collect::<Vec<_>>(), lines);
}

#[test]
fn each_sample_counts_once_though_a_worker_is_killed() {
    let said = printed_by(env!("CARGO_BIN_EXE_time_series"));
    assert!(said.contains("\n600 samples inserted, 600 counted once, 0 counted more than once\n"), "{said}");
    // 600 samples, 30 s apart, span five hours. Each machine has a third of the samples.
    let hours: Vec<&str> = said.lines().skip_while(|line| !line.starts_with("hour")).skip(1).collect();
    assert_eq!(hours.len(), 5, "{said}");
    assert_eq!(hours[0], "   0     40  20.02  22.36  21.19", "{said}");
}
