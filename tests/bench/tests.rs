//! Tests of the benchmark report: medians, targets, output formats, row selection and the steal time note.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod report;
mod selection;
mod stolen;

use report::{Bar, Report, Row, Unit, markdown, median, plot, rerun_undecided};
use stolen::CpuTimes;

fn rows() -> Vec<Row> {
    let rounds = [(300.0, 100.0), (100.0, 100.0), (260.0, 130.0)];
    vec![
        Row::compared("calls_64/tonic", "tonic", Unit::CallsPerSecond, Bar::RatioMin(1.5), &rounds),
        Row::compared("calls_1/tonic", "tonic", Unit::Microseconds, Bar::RatioMax(1.3), &rounds)
            .with_note("a | in a note"),
        Row::compared("calls_4k/tcp", "tcp", Unit::CallsPerSecond, Bar::Reported, &rounds),
        Row::absolute("tasks", Unit::CyclesPerSecond, Bar::ValueMin(5_000.0), &[5_100.0, 4_000.0, 6_000.0]),
        Row::missing("calls_64/nats", "nats", Unit::CallsPerSecond, Bar::RatioMin(1.5), "not installed"),
    ]
}

#[test]
fn median_is_independent_of_order() {
    assert_eq!(median([]), None);
    assert_eq!(median([3.0]), Some(3.0));
    assert_eq!(median([9.0, 1.0, 2.0]), Some(2.0));
    assert_eq!(median([9.0, 1.0, 2.0, 4.0]), Some(3.0));
}

#[test]
fn ratios_are_computed_per_round() {
    let row = &rows()[0];
    // The ratio of the medians would be 2.6. Per-round ratios cancel a slowdown that affects both systems.
    assert_eq!((row.ours, row.peer_value, row.ratio), (Some(260.0), Some(100.0), Some(2.0)));
    assert_eq!((row.ratios, row.rounds, row.holds), (Some((1.0, 3.0)), 3, true));
}

#[test]
fn targets_are_inclusive_bounds() {
    for (bar, ours, ratio, holds) in [
        (Bar::RatioMin(0.6), 1.0, Some(0.6), true),
        (Bar::RatioMin(0.6), 1.0, Some(0.59), false),
        (Bar::RatioMax(1.3), 9.0, Some(1.3), true),
        (Bar::RatioMax(1.3), 9.0, Some(1.31), false),
        (Bar::RatioMax(1.3), 9.0, None, false),
        (Bar::ValueMin(5_000.0), 5_000.0, None, true),
        (Bar::ValueMin(5_000.0), 4_999.0, None, false),
        (Bar::ValueMax(200.0), 200.0, None, true),
        (Bar::ValueMax(200.0), 201.0, None, false),
        (Bar::Reported, 0.0, None, true),
    ] {
        assert_eq!(bar.holds(ours, ratio), holds, "{bar} with {ours} and {ratio:?}");
    }
}

#[test]
fn row_without_a_ratio_misses_its_target() {
    let row = Row::compared("calls", "tcp", Unit::CallsPerSecond, Bar::RatioMin(0.5), &[(10.0, 0.0)]);
    assert_eq!((row.ratio, row.holds), (None, false));
    let never = Row::compared("calls", "tcp", Unit::CallsPerSecond, Bar::Reported, &[]);
    assert!(!never.holds, "a row without measurements should fail even if it has no target");
}

#[test]
fn invalidated_row_misses_its_target() {
    let row = Row::absolute("tasks", Unit::CyclesPerSecond, Bar::ValueMin(1.0), &[2.0]);
    assert!(row.clone().invalidate(None).holds);
    assert!(!row.invalidate(Some("calls failed".to_owned())).holds);
}

#[test]
fn one_failing_row_fails_the_report() {
    assert!(!Report { rows: rows() }.holds());
    assert!(Report { rows: rows().split_off(2).into_iter().take(2).collect() }.holds());
}

#[test]
fn report_serializes_as_json() {
    let row = Report { rows: vec![rows().swap_remove(4)] };
    insta::assert_snapshot!(serde_json::to_string(&row).unwrap(), @r#"{"rows":[{"name":"calls_64/nats","ours":null,"peer":"nats","peer_value":null,"ratio":null,"ratios":null,"bar":"≥ 1.5 ×","holds":false,"unit":"calls/s","rounds":0,"notes":["not installed"]}]}"#);
    let value = serde_json::to_value(Report { rows: rows() }).unwrap();
    assert_eq!(value["rows"][0]["ratio"], 2.0);
    assert_eq!(value["rows"][0]["bar"], "≥ 1.5 ×");
    assert_eq!(value["rows"][1]["holds"], false);
}

#[test]
fn report_renders_as_markdown() {
    insta::assert_snapshot!(markdown(&rows()), @"
    | row | Phalanx | baseline | baseline value | unit | ratio | range | target | met | notes |
    |---|--:|---|--:|---|--:|---|--:|---|---|
    | `calls_64/tonic` | 260 | tonic | 100 | calls/s | 2.00 | 1.00–3.00 | ≥ 1.5 × | yes |  |
    | `calls_1/tonic` | 260 | tonic | 100 | µs | 2.00 | 1.00–3.00 | ≤ 1.3 × | **no** | a / in a note |
    | `calls_4k/tcp` | 260 | tcp | 100 | calls/s | 2.00 | 1.00–3.00 | none |  |  |
    | `tasks` | 5100 |  | – | cycles/s | – |  | ≥ 5000 | yes |  |
    | `calls_64/nats` | – | nats | – | calls/s | – |  | ≥ 1.5 × | **no** | not installed |
    ");
}

#[test]
fn rows_display_as_single_lines() {
    let lines: Vec<String> = rows().iter().map(Row::to_string).collect();
    insta::assert_snapshot!(lines.join("\n"), @"
    calls_64/tonic: 260 calls/s, tonic 100, ratio 2.00, target ≥ 1.5 ×: met
    calls_1/tonic: 260 µs, tonic 100, ratio 2.00, target ≤ 1.3 ×: MISSED (a | in a note)
    calls_4k/tcp: 260 calls/s, tcp 100, ratio 2.00
    tasks: 5100 cycles/s, target ≥ 5000: met
    calls_64/nats: - calls/s, nats -, ratio -, target ≥ 1.5 ×: MISSED (not installed)
    ");
}

#[test]
fn plot_shows_only_rows_with_a_ratio() {
    let picture = plot(&rows());
    assert_eq!(picture.matches("calls_").count(), 3, "{picture}");
    assert_eq!(
        picture.matches("<title>target").count(),
        2,
        "a row without a target should have no target line"
    );
    assert!(!picture.contains("NaN") && !picture.contains("inf"), "{picture}");
}

#[test]
fn values_are_rounded_to_significant_digits() {
    let display = |unit, value| Row::absolute("row", unit, Bar::Reported, &[value]).to_string();
    assert_eq!(display(Unit::FilesPerSecond, 1_234.56), "row: 1235 files/s");
    assert_eq!(display(Unit::RecordsPerSecond, 6_636.4), "row: 6636 records/s");
    assert_eq!(display(Unit::MebibytesPerSecond, 12.345), "row: 12.3 MiB/s");
    assert_eq!(display(Unit::Milliseconds, 0.01), "row: 0.0100 ms");
    assert_eq!(display(Unit::KilobytesPerWorker, 108.35), "row: 108 kB per worker");
    assert_eq!(display(Unit::KilobytesPerClient, 7.25), "row: 7.25 kB per client");
    assert_eq!(display(Unit::EventsPerSecond, 9.0), "row: 9.00 events/s");
    assert_eq!(display(Unit::MessagesPerSecond, 9.0), "row: 9.00 messages/s");
    let cpu = display(Unit::CpuMicrosecondsPerMessage, 1.2);
    assert_eq!(cpu, "row: 1.20 µs of CPU per message");
    let cpu_of_starts = display(Unit::CpuMicrosecondsPerStart, 1.2);
    assert_eq!(cpu_of_starts, "row: 1.20 µs of CPU per start");
    let cpu_at_rest = display(Unit::CpuMicrosecondsPerSecond, 1.2);
    assert_eq!(cpu_at_rest, "row: 1.20 µs of CPU per second");
    assert_eq!(display(Unit::PercentOfACore, 15.5), "row: 15.5 % of a core");
    assert_eq!(display(Unit::TimesTheInput, 15.5), "row: 15.5 × the input");
    assert_eq!(display(Unit::PercentOfSlots, 97.5), "row: 97.5 % busy");
    assert_eq!(display(Unit::ItemsPerSecond, 9.0), "row: 9.00 items/s");
    assert_eq!(display(Unit::Mebibytes, 97.5), "row: 97.5 MiB");
    let cpu_of_items = display(Unit::CpuMicrosecondsPerItem, 1.2);
    assert_eq!(cpu_of_items, "row: 1.20 µs of CPU per item");
}

#[test]
fn significant_steal_time_is_noted() {
    let cores = |user: u64, stolen: u64| {
        let stat = format!("cpu  {user} 10 50 900 20 1 9 {stolen} 0 0\ncpu0 1 2 3\n");
        CpuTimes::parse(&stat).unwrap()
    };
    let before = cores(100, 5);
    assert_eq!(cores(199, 6).note_since(before), None);
    let note = cores(175, 30).note_since(before).unwrap();
    assert!(note.contains("25 %"), "{note}");
    assert_eq!(before.note_since(cores(175, 30)), None, "counters that went backwards should give no note");
    for other in ["", "cpu 1 2 3", "intr 5"] {
        assert_eq!(CpuTimes::parse(other), None, "{other}");
    }
    assert_eq!(CpuTimes::now().is_some(), cfg!(target_os = "linux"));
}

/// Every third round takes four times as long, so one row meets its target in some rounds and misses it in
/// others.
#[test]
fn only_undecided_rows_are_measured_again() {
    let measure = |rounds: usize| {
        let rounds: Vec<(f64, f64)> =
            (0..rounds).map(|round| (if round % 3 == 0 { 2.0 } else { 0.5 }, 1.0)).collect();
        let row = |name, bar| Row::compared(name, "peer", Unit::Microseconds, bar, &rounds);
        vec![
            row("close", Bar::RatioMax(1.0)),
            row("met", Bar::RatioMax(3.0)),
            row("missed", Bar::RatioMin(3.0)),
            row("no target", Bar::Reported),
        ]
    };
    let mut rows = measure(3);
    rerun_undecided(&mut rows[1..], 3, |_, _| panic!("no row is undecided"));
    rerun_undecided(&mut rows, 3, |names, rounds| {
        assert_eq!(names, ["close"]);
        measure(rounds)
    });
    assert_eq!(rows.iter().map(|row| row.rounds).collect::<Vec<_>>(), [7, 3, 3, 3]);
}

#[test]
fn cpu_note_gives_the_median_of_each_system() {
    let row = rows().swap_remove(0);
    assert!(row.clone().with_cpu("call", &[]).notes.is_empty());
    let row = row.with_cpu("call", &[(90.0, 7.0), (80.0, 5.0), (400.0, 6.0)]);
    assert_eq!(row.notes, ["CPU per call: 90.0 µs, tonic 6.00 µs"]);
}

#[test]
fn arguments_select_the_default_rows_some_rows_or_all() {
    let named = || vec!["no_udp".to_owned()];
    assert!(selection::prefixes(Vec::new(), false).contains(&"state_64".to_owned()));
    assert_eq!(selection::prefixes(named(), false), named());
    assert!(selection::prefixes(named(), true).is_empty());
}

#[test]
fn prefix_that_selects_no_row_is_found() {
    let prefixes = ["calls".to_owned(), "bluk".to_owned()];
    assert_eq!(selection::unmatched(&prefixes, &["calls_1/tcp", "bulk_1gib/tls"]), Some(&prefixes[1]));
    assert_eq!(selection::unmatched(&prefixes[..1], &["calls_1/tcp"]), None);
}

#[test]
fn manual_describes_every_default_row() {
    let manual = include_str!("../../docs/reference/benchmarks/README.md");
    for row in selection::prefixes(Vec::new(), false) {
        let workload = row.split('/').next().unwrap();
        assert!(manual.contains(&format!("`{workload}")), "the manual does not mention {row}");
    }
}
