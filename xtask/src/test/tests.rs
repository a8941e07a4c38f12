//! Tests of `cargo xtask test`, with fake step outcomes instead of processes.

use std::time::Duration;

use super::*;
use crate::test::step::Command;

fn step(name: &str) -> Step {
    Step { name: name.to_owned(), action: Action::Run(Command::cargo("check")), lane: Lane::First }
}

fn passed() -> Outcome {
    Outcome::Passed(Tally::ONE_PASSED)
}

fn failed() -> Outcome {
    Outcome::failed("exit code 1".to_owned())
}

/// Runs `steps` with the given outcomes.
fn run_all(steps: &[Step], keep_going: bool, outcome: impl Fn(&Step) -> Outcome + Sync) -> Vec<Record> {
    super::run_all(steps, keep_going, |step| vec![Record::new(step.name.clone(), outcome(step))])
}

fn arguments(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

#[test]
fn arguments_are_parsed_or_rejected() {
    let options = parse(&arguments("--keep-going --only fmt --only doc")).expect("the arguments are valid");
    let only = vec!["fmt".to_owned(), "doc".to_owned()];
    assert_eq!(options, Options { keep_going: true, only, ..Options::default() });
    assert_eq!(parse(&arguments("--quick")).map(|options| options.scope), Ok(Scope::Quick));
    assert!(parse(&arguments("--only")).is_err());
    assert!(parse(&arguments("--fast")).is_err());
    let options = parse(&arguments("--quick -p a --test suite retry")).expect("the arguments are valid");
    assert_eq!(
        options.filter,
        quick::Filter { targets: arguments("--test suite"), names: arguments("retry") }
    );
    assert_eq!(options.packages, ["a"]);
    assert!(parse(&arguments("retry")).is_err(), "a standard run must not ignore a filter");
}

#[test]
fn steps_are_chosen_by_their_first_word() {
    let all = || vec![step("alone a"), step("alone b"), step("fmt")];
    assert_eq!(chosen(all(), &[]).map(|steps| steps.len()), Ok(3));
    assert_eq!(chosen(all(), &arguments("alone")).map(|steps| steps.len()), Ok(2));
    assert!(chosen(all(), &arguments("alone nothing")).is_err(), "an unknown step name must not be ignored");
}

#[test]
fn step_that_runs_the_executable_is_preceded_by_its_build() {
    let count = |only| {
        chosen(vec![step("build"), step("test"), step("machines"), step("fmt")], &arguments(only))
            .unwrap()
            .len()
    };
    assert_eq!(["test", "machines", "fmt"].map(count), [2, 2, 1]);
}

#[test]
fn first_failure_ends_the_run() {
    let steps = [step("a"), step("b"), Step { lane: Lane::Background, ..step("c") }];
    let finished = run_all(&steps, false, |step| {
        assert_ne!(step.name, "c");
        if step.name == "b" { failed() } else { passed() }
    });
    let summary = summary(&finished, Duration::ZERO);
    assert!(summary.contains("FAILED") && summary.contains(": exit code 1"), "{summary}");
    assert!(summary.ends_with("\n1 passed, 1 failed, 1 skipped\n"), "{summary}");
}

#[test]
fn keep_going_runs_the_remaining_steps() {
    let steps = [step("a"), step("b")];
    let finished = run_all(&steps, true, |step| if step.name == "a" { failed() } else { passed() });
    assert!(summary(&finished, Duration::ZERO).ends_with("\n1 passed, 1 failed, 0 skipped\n"));
}

#[test]
fn each_test_and_each_other_step_counts_once() {
    let tests = Step { action: Action::Tests(Command::cargo("test")), ..step("test") };
    let steps = [step("fmt"), tests, step("deny")];
    let finished = run_all(&steps, false, |step| match step.name.as_str() {
        "test" => Outcome::Passed(Tally { passed: 40, failed: 0, skipped: 2 }),
        "deny" => Outcome::Skipped { count: 1, reason: "cargo-deny is not installed".to_owned() },
        _ => passed(),
    });
    let summary = summary(&finished, Duration::ZERO);
    assert!(
        summary.contains("SKIPPED") && summary.contains("deny: cargo-deny is not installed"),
        "{summary}"
    );
    assert!(summary.ends_with("\n41 passed, 0 failed, 3 skipped\n"), "{summary}");
}

#[test]
fn lanes_run_at_the_same_time() {
    let steps = [Lane::Background, Lane::Side, Lane::Foreground].map(|lane| Step { lane, ..step("a") });
    let all_started = std::sync::Barrier::new(3);
    let finished = run_all(&steps, false, |step| {
        all_started.wait();
        if step.lane == Lane::Background { failed() } else { passed() }
    });
    assert!(summary(&finished, Duration::ZERO).ends_with("\n2 passed, 1 failed, 0 skipped\n"));
}
