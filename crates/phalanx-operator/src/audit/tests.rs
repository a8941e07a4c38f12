//! Tests of the audit log on disk: durability, aggregation, rotation and write failures.

use std::fs;

use super::*;

fn event(who: &str, object: &str) -> AuditEvent {
    AuditEvent {
        who: who.into(),
        from: "socket".into(),
        action: "remove_job",
        object: object.into(),
        is_call: false,
    }
}

fn all(log: &AuditLog, who: Option<&str>) -> Vec<AuditEntry> {
    let mut query = AuditQuery { who: who.map(str::to_owned), ..AuditQuery::default() };
    let mut entries = Vec::new();
    loop {
        let page = log.read(NodeId::new("c").unwrap(), &query).unwrap();
        entries.extend(page.entries);
        let Some(next) = page.next else { return entries };
        query.after = Some(next);
    }
}

#[test]
fn operations_are_recorded_with_their_results() {
    let directory = tempfile::tempdir().unwrap();
    let log = AuditLog::in_folder(directory.path().join("audit"));
    assert_eq!(all(&log, None), []);
    log.begin(event("a", "one")).unwrap().end(true);
    log.begin(event("b", "two")).unwrap().end(false);
    drop(log.begin(event("a", "three")).unwrap());
    log.record_denied(&event("a", "four"));
    let results = |entries: Vec<AuditEntry>| {
        let result =
            |entry: AuditEntry| format!("{} {}", entry.object.unwrap_or_default(), entry.result.as_str());
        entries.into_iter().map(result).collect::<Vec<_>>()
    };
    assert_eq!(results(all(&log, None)), ["one done", "two failed", "three unknown", "four denied"]);
    assert_eq!(results(all(&log, Some("b"))), ["two failed"]);
    // After a restart the log continues, even after a truncated line.
    let file = fs::read_dir(directory.path().join("audit")).unwrap().next().unwrap().unwrap().path();
    let mut text = fs::read_to_string(&file).unwrap();
    text.truncate(text.len() - 30);
    fs::write(&file, text).unwrap();
    let log = AuditLog::in_folder(directory.path().join("audit"));
    log.begin(event("a", "five")).unwrap().end(true);
    assert_eq!(results(all(&log, None)), ["one done", "two failed", "three unknown", "five done"]);
}

#[test]
fn burst_is_aggregated_into_one_line_with_a_count() {
    let directory = tempfile::tempdir().unwrap();
    let log = AuditLog::in_folder(directory.path());
    for number in 0..2_000 {
        log.begin(event("a", &number.to_string())).unwrap().end(number != 1_999);
    }
    let entries = all(&log, None);
    assert_eq!(entries.iter().map(|entry| entry.count).sum::<u32>(), 2_000);
    assert!(entries.len() < 1_000, "{}", entries.len());
    assert_eq!(entries.last().unwrap().result, AuditResult::Failed, "a shared line has the worst result");
}

#[test]
fn rotation_deletes_the_oldest_file() {
    let directory = tempfile::tempdir().unwrap();
    let mut files = Files::open(directory.path()).unwrap();
    let long = "x".repeat(1 << 20);
    for _ in 0..100 {
        files.write(&long, "\n").unwrap();
    }
    let numbers = files::numbers(directory.path()).unwrap();
    assert_eq!((numbers.len(), numbers.first().copied()), (8, Some(6)));
    let log = AuditLog::in_folder(directory.path());
    log.begin(event("a", "one")).unwrap().end(true);
    assert_eq!(all(&log, None).len(), 1, "malformed lines are skipped");
}

#[test]
fn required_log_refuses_operations_that_it_cannot_record() {
    let directory = tempfile::tempdir().unwrap();
    let inside = directory.path().join("audit");
    let log = AuditLog::required_in_folder(&inside).unwrap();
    log.begin(event("a", "one")).unwrap().end(true);
    // A file in place of the directory makes writes fail, as a full disk would.
    fs::remove_dir_all(&inside).unwrap();
    fs::write(&inside, "").unwrap();
    let refused = log.begin(event("a", "two")).err().unwrap();
    assert!(refused.contains("audit log") && refused.contains("nothing was done"), "{refused}");
    assert!(AuditLog::required_in_folder(&inside).is_err());
    assert!(AuditLog::in_folder(&inside).begin(event("a", "two")).is_ok(), "an optional log drops the entry");
    fs::remove_file(&inside).unwrap();
    log.begin(event("a", "three")).unwrap().end(true);
    assert_eq!(all(&log, None).len(), 1);
}
