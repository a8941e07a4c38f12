//! Tests of expressions, intervals and changes of the clocks.

use std::io::Write;
use std::process::{Command, Stdio};

use super::*;

/// The start of 2026, which is a Thursday.
const START: i64 = 1_767_225_600;

/// Returns the ticks after a day of 2026, counted from 0, as `MM-DD HH:MM+OO`.
fn ticks(every: &str, zone: &str, day: i64, count: usize) -> String {
    let timetable = Timetable::new(every, zone).unwrap();
    let ticks =
        timetable.ticks_after(milliseconds(START + day * DAY)).take(count).map(|ms| timetable.format(ms));
    let short = |text: String| format!("{} {}{}", &text[5..10], &text[11..16], &text[19..22]);
    ticks.map(short).collect::<Vec<_>>().join(", ").replace("+00", "")
}

#[test]
fn expressions_work_as_people_write_them() {
    for (spellings, expected) in [
        (
            &["@weekly", "0 0 * * 7", " 00\t0 ? * SUN ", "0 0 * * sunday"][..],
            "01-04 00:00, 01-11 00:00, 01-18 00:00",
        ),
        (&["30 2 * * Fri-Sun", "30 2 * * 5-7", "30 2 * jan 5,6,0"], "01-02 02:30, 01-03 02:30, 01-04 02:30"),
        (&["0 0 3 * mon"], "01-03 00:00, 01-05 00:00, 01-12 00:00"),
        (&["0 0 */2 * mon"], "01-05 00:00, 01-19 00:00, 02-09 00:00"),
        (&["0 23-1 * * *"], "01-01 01:00, 01-01 23:00, 01-02 00:00"),
        (&["5/25 * * * *", "5-59/25 * * * *"], "01-01 00:05, 01-01 00:30, 01-01 00:55"),
        (&["0 0 L * *"], "01-31 00:00, 02-28 00:00, 03-31 00:00"),
        (&["0 0 * * tue#2,friL"], "01-13 00:00, 01-30 00:00, 02-10 00:00"),
        (&["90m", "1h 30m", "@every 1h30m"], "01-01 01:30, 01-01 03:00, 01-01 04:30"),
    ] {
        spellings.iter().for_each(|every| assert_eq!(ticks(every, "utc", 0, 3), expected, "{every}"));
    }
}

#[test]
fn errors_say_what_to_write() {
    for (every, zone, hint) in [
        ("0 0 30 2 *", "UTC", "never fires"),
        ("0 24 * * *", "UTC", "valid hour; use 0 to 23"),
        ("0 0 * * mo", "UTC", "a name such as sun"),
        ("*/90 * * * *", "UTC", "use an interval"),
        ("*/0 * * * *", "UTC", "1 to 60"),
        ("0 0 0 * * *", "UTC", "this one has 6"),
        ("CRON_TZ=UTC 0 0 * * *", "UTC", "set the time zone"),
        ("@reboot", "UTC", "@hourly"),
        ("30", "UTC", "30s"),
        ("500ms", "UTC", "whole number of seconds"),
        ("", "UTC", "such as 15m"),
        ("@daily", "berlin", "such as Europe/Berlin"),
    ] {
        let error = Timetable::new(every, zone).unwrap_err().to_string();
        assert!(error.contains(hint), "{error}");
    }
}

#[test]
fn fixed_times_fire_once_and_hourly_ones_follow_real_time() {
    let (spring, autumn) = (87, 297);
    for (every, day, expected) in [
        ("30 2 * * *", spring, "03-29 03:00+02, 03-30 02:30+02, 03-31 02:30+02"),
        ("*/30 2,3 * * *", spring, "03-29 03:00+02, 03-29 03:30+02, 03-30 02:00+02"),
        ("15,45 * * * *", spring, "03-29 01:15+01, 03-29 01:45+01, 03-29 03:15+02"),
        ("30 2 * * *", autumn, "10-25 02:30+02, 10-26 02:30+01, 10-27 02:30+01"),
        ("15,45 * * * *", autumn, "10-25 02:15+02, 10-25 02:45+02, 10-25 02:15+01"),
    ] {
        assert_eq!(ticks(every, "Europe/Berlin", day, 3), expected, "{every}");
    }
    let nightly = Timetable::new("30 2 * * *", "Europe/Berlin").unwrap();
    let first = nightly.after(nightly.position(START + autumn * DAY)).unwrap();
    assert_eq!(nightly.after(nightly.position(first.at + 2_400)), nightly.after(first));
    // A node that has other rules for the zone does not fire the same night again.
    let other = Timetable::new("30 2 * * *", "UTC").unwrap();
    assert!(other.after(first).unwrap().at > first.at + DAY);
}

#[test]
fn counting_by_days_agrees_with_the_ticks() {
    for zone in ["Europe/Berlin", "Australia/Lord_Howe", "America/Santiago", "America/Nuuk"] {
        for every in ["*/20 * * * *", "10,40 0-3,23 * * *", "30 2 * * sun", "7h"] {
            let (timetable, until) = (Timetable::new(every, zone).unwrap(), START + 330 * DAY + 5_000);
            let ticks = timetable.ticks_after(milliseconds(START)).take_while(|ms| seconds(*ms) <= until);
            let expected = ticks.fold((0, 0), |(count, _), ms| (count + 1, seconds(ms)));
            let (count, last) = timetable.advance(timetable.position(START), until);
            assert_eq!((count, last.at), expected, "{every} in {zone}");
        }
    }
}

#[test]
#[ignore = "by hand: runs Python with croniter and tzdata"]
fn ticks_agree_with_croniter() {
    let script = |mode| {
        let mut command = Command::new("python3");
        command
            .args([concat!(env!("CARGO_MANIFEST_DIR"), "/src/timetable/compare.py"), mode])
            .stderr(Stdio::inherit());
        command
    };
    let cases = script("generate").output().unwrap();
    assert!(cases.status.success(), "run `pip install croniter tzdata`");
    let mut judge = script("compare").stdin(Stdio::piped()).spawn().unwrap();
    for case in String::from_utf8(cases.stdout).unwrap().lines() {
        let [every, zone, start] = case.split('\t').collect::<Vec<_>>()[..] else { panic!("{case}") };
        let start = milliseconds(start.parse().unwrap());
        let ticks =
            Timetable::new(every, zone).map(|it| it.ticks_after(start).take(5).map(seconds).collect());
        let ticks: Vec<i64> = ticks.unwrap_or_default();
        writeln!(judge.stdin.as_mut().unwrap(), "{case}\t{ticks:?}").unwrap();
    }
    assert!(judge.wait().unwrap().success());
}
