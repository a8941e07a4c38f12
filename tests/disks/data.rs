//! Replicated object storage on a full disk.

use std::fs;

use crate::disks::Fixture;

#[test]
#[ignore = "needs: mounts"]
fn deleting_objects_frees_space_on_a_full_disk() {
    let mut fixture = Fixture::with_disk("16m");
    let directory = fixture.path("disk/objects");
    fixture.start_with(&[
        "--drivers.data.folder",
        directory.to_str().unwrap(),
        "--drivers.data.bytes-max",
        "1GiB",
    ]);
    fixture.cli(&["data", "create", "films", "--copies", "1"]);
    let film = fixture.path("film");
    fs::write(&film, vec![b'x'; 3 << 20]).unwrap();
    let put = |name: &str| {
        fixture.cli(&["data", "put", name, film.to_str().unwrap()]);
        fixture.cli(&["data", "get", name]).len() == 3 << 20
    };
    fixture.until("the reserve exists", |fixture| fixture.disk.has("objects/reserve"));
    let stored = (0..6).take_while(|number| put(&format!("films/old/{number}"))).count();
    assert!((3..6).contains(&stored), "{stored}; {}", fixture.log());

    fixture.disk.fill();
    fixture.cli(&["data", "rm", "-r", "films/old"]);
    assert_eq!(fixture.cli(&["data", "ls", "films", "-o", "json"]), "", "{}", fixture.log());
    assert!(put("films/new"), "{}", fixture.log());
}
