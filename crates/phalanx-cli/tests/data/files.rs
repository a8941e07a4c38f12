//! Tests that `get -r` restores what `put -r` uploaded, and that both report the files they skip.

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixListener;

use crate::agents::Place;

#[test]
fn long_names_and_linked_directories_survive() {
    let place = Place::new();
    let folder = place.path("disk");
    let data = ["--drivers.data.folder", folder.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
    let control = place.agent("control", &data);
    control.wait_until_ready();
    control.ask(&["data", "create", "s", "--copies", "1"]).ends_with(0);
    let long = "n".repeat(255);
    for (directory, name) in [("in", long.as_str()), ("real", "x")] {
        fs::create_dir(place.path(directory)).unwrap();
        fs::write(place.path(directory).join(name), name).unwrap();
    }
    for (target, link) in [("../real", "in/linked"), ("../in", "real/back"), ("..", "in/up")] {
        symlink(target, place.path(link)).unwrap();
    }
    let _socket = UnixListener::bind(place.path("in/socket")).unwrap();

    let put = control.ask(&["data", "put", "-r", "s/", "in"]).ends_with(0);
    for reported in ["skipped in/linked/back", "skipped in/up", "skipped in/socket", "2 objects"] {
        assert!(put.err.contains(reported), "{put:?}");
    }
    control.ask(&["data", "get", "-r", "s/", "out"]).ends_with(0);
    assert_eq!(fs::read_to_string(place.path("out").join(&long)).unwrap(), long);
    assert_eq!(fs::read_to_string(place.path("out/linked/x")).unwrap(), "x");

    for name in ["s/linked".to_owned(), format!("s/{long}n")] {
        control.ask(&["data", "put", &name, "real/x"]).ends_with(0);
    }
    let get = control.ask(&["data", "get", "-r", "s/", "out"]).ends_with(1);
    for reported in ["cannot download s/linked", "cannot download s/nn", "2 of 4 listed objects"] {
        assert!(get.err.contains(reported), "{get:?}");
    }
    control.ask(&["data", "get", "-r", "s/empty/", "out"]).ends_with(3);
}
