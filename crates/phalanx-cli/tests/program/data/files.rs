//! Tests that `get -r` restores what `put -r` uploaded, and that both report the files they skip.

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixListener;

use crate::agents::TestEnv;

#[test]
fn long_names_and_linked_directories_survive() {
    let env = TestEnv::new();
    let dir = env.path("disk");
    let data = ["--drivers.data.folder", dir.to_str().unwrap(), "--drivers.data.bytes-max", "1GiB"];
    let control = env.agent("control", &data);
    control.wait_until_ready();
    control.cli(&["data", "create", "s", "--copies", "1"]).exits_with(0);
    let long = "n".repeat(255);
    for (directory, name) in [("in", long.as_str()), ("real", "x")] {
        fs::create_dir(env.path(directory)).unwrap();
        fs::write(env.path(directory).join(name), name).unwrap();
    }
    for (target, link) in [("../real", "in/linked"), ("../in", "real/back"), ("..", "in/up")] {
        symlink(target, env.path(link)).unwrap();
    }
    let _socket = UnixListener::bind(env.path("in/socket")).unwrap();

    let put = control.cli(&["data", "put", "-r", "s/", "in"]).exits_with(0);
    for reported in ["skipped in/linked/back", "skipped in/up", "skipped in/socket", "2 objects"] {
        assert!(put.err.contains(reported), "{put:?}");
    }
    control.cli(&["data", "get", "-r", "s/", "out"]).exits_with(0);
    assert_eq!(fs::read_to_string(env.path("out").join(&long)).unwrap(), long);
    assert_eq!(fs::read_to_string(env.path("out/linked/x")).unwrap(), "x");

    for name in ["s/linked".to_owned(), format!("s/{long}n")] {
        control.cli(&["data", "put", &name, "real/x"]).exits_with(0);
    }
    let get = control.cli(&["data", "get", "-r", "s/", "out"]).exits_with(1);
    for reported in ["cannot download s/linked", "cannot download s/nn", "2 of 4 listed objects"] {
        assert!(get.err.contains(reported), "{get:?}");
    }
    control.cli(&["data", "get", "-r", "s/empty/", "out"]).exits_with(3);
}
