//! Tests of the audit log on disk: durability, aggregation, rotation and write failures.

use std::fs;

use super::*;

fn deed(who: &str, object: &str) -> Deed {
    Deed {
        who: who.into(),
        from: "socket".into(),
        action: "remove_job",
        object: object.into(),
        is_call: false,
    }
}

fn all(log: &AuditLog, who: Option<&str>) -> Vec<AuditEntry> {
    let mut asked = AuditAsked { who: who.map(str::to_owned), ..AuditAsked::default() };
    let mut entries = Vec::new();
    loop {
        let told = log.read(NodeId::new("c").unwrap(), &asked).unwrap();
        entries.extend(told.entries);
        let Some(next) = told.next else { return entries };
        asked.after = Some(next);
    }
}

#[test]
fn what_was_done_stands_there_with_its_end() {
    let folder = tempfile::tempdir().unwrap();
    let log = AuditLog::in_folder(folder.path().join("audit"));
    assert_eq!(all(&log, None), []);
    log.begin(deed("a", "one")).unwrap().end(true);
    log.begin(deed("b", "two")).unwrap().end(false);
    drop(log.begin(deed("a", "three")).unwrap());
    log.note_denied(&deed("a", "four"));
    let ends = |entries: Vec<AuditEntry>| {
        let end =
            |entry: AuditEntry| format!("{} {}", entry.object.unwrap_or_default(), entry.result.as_str());
        entries.into_iter().map(end).collect::<Vec<_>>()
    };
    assert_eq!(ends(all(&log, None)), ["one done", "two failed", "three unknown", "four denied"]);
    assert_eq!(ends(all(&log, Some("b"))), ["two failed"]);
    // After a restart the log continues, even after a truncated line.
    let file = fs::read_dir(folder.path().join("audit")).unwrap().next().unwrap().unwrap().path();
    let mut text = fs::read_to_string(&file).unwrap();
    text.truncate(text.len() - 30);
    fs::write(&file, text).unwrap();
    let log = AuditLog::in_folder(folder.path().join("audit"));
    log.begin(deed("a", "five")).unwrap().end(true);
    assert_eq!(ends(all(&log, None)), ["one done", "two failed", "three unknown", "five done"]);
}

#[test]
fn what_comes_too_fast_is_one_line_with_a_count() {
    let folder = tempfile::tempdir().unwrap();
    let log = AuditLog::in_folder(folder.path());
    for number in 0..2_000 {
        log.begin(deed("a", &number.to_string())).unwrap().end(number != 1_999);
    }
    let entries = all(&log, None);
    assert_eq!(entries.iter().map(|entry| entry.count).sum::<u32>(), 2_000);
    assert!(entries.len() < 1_000, "{}", entries.len());
    assert_eq!(entries.last().unwrap().result, AuditResult::Failed, "a shared line has the worst result");
}

#[test]
fn the_oldest_file_goes() {
    let folder = tempfile::tempdir().unwrap();
    let mut files = Files::open(folder.path()).unwrap();
    let long = "x".repeat(1 << 20);
    for _ in 0..100 {
        files.write(&long, "\n").unwrap();
    }
    let numbers = files::numbers(folder.path()).unwrap();
    assert_eq!((numbers.len(), numbers.first().copied()), (8, Some(6)));
    let log = AuditLog::in_folder(folder.path());
    log.begin(deed("a", "one")).unwrap().end(true);
    assert_eq!(all(&log, None).len(), 1, "malformed lines are skipped");
}

#[test]
fn what_must_be_written_is_refused_where_it_cannot_be() {
    let folder = tempfile::tempdir().unwrap();
    let inside = folder.path().join("audit");
    let log = AuditLog::required_in_folder(&inside).unwrap();
    log.begin(deed("a", "one")).unwrap().end(true);
    // A file in place of the directory makes writes fail, as a full disk would.
    fs::remove_dir_all(&inside).unwrap();
    fs::write(&inside, "").unwrap();
    let refused = log.begin(deed("a", "two")).err().unwrap();
    assert!(refused.contains("audit log") && refused.contains("nothing was done"), "{refused}");
    assert!(AuditLog::required_in_folder(&inside).is_err());
    assert!(AuditLog::in_folder(&inside).begin(deed("a", "two")).is_ok(), "an optional log drops the entry");
    fs::remove_file(&inside).unwrap();
    log.begin(deed("a", "three")).unwrap().end(true);
    assert_eq!(all(&log, None).len(), 1);
}
