//! Replicated object storage on a full disk.

use std::fs;

use crate::Stage;

#[test]
fn removals_free_a_disk_that_objects_or_another_program_have_filled() {
    let mut stage = Stage::with_disk("16m");
    let folder = stage.path("disk/objects");
    stage.start_with(&[
        "--drivers.data.folder",
        folder.to_str().unwrap(),
        "--drivers.data.bytes-max",
        "1GiB",
    ]);
    stage.ask(&["data", "create", "films", "--copies", "1"]);
    let film = stage.path("film");
    fs::write(&film, vec![b'x'; 3 << 20]).unwrap();
    let put = |name: &str| {
        stage.ask(&["data", "put", name, film.to_str().unwrap()]);
        stage.ask(&["data", "get", name]).len() == 3 << 20
    };
    stage.until("the reserve exists", |stage| stage.disk.has("objects/reserve"));
    let stored = (0..6).take_while(|number| put(&format!("films/old/{number}"))).count();
    assert!((3..6).contains(&stored), "{stored}; {}", stage.log());

    stage.disk.fill();
    stage.ask(&["data", "rm", "-r", "films/old"]);
    assert_eq!(stage.ask(&["data", "ls", "films", "-o", "json"]), "", "{}", stage.log());
    assert!(put("films/new"), "{}", stage.log());
}
