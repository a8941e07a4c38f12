//! The conference service, as three control nodes and two workers.

use std::process::Command;
use std::time::Duration;

use phalanx::Secret;
use test_kit::{Process, free_port, within};
use tests::DEADLINE;

use super::http::request;

const ROOMS: usize = 16;

/// The time in which the names of a dead worker are freed: the default `lost_after`, the kill, and a renewal.
const FREED_AFTER: Duration = Duration::from_secs(30 + 11 + 8);

#[test]
fn every_room_is_billed_once_although_a_control_node_and_a_worker_are_killed() {
    let directory = tempfile::tempdir().unwrap();
    let secret = Secret::random().expose().to_string();
    let http = [(); 3].map(|()| free_port());
    let listen = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));

    let start = |name: &str, settings: &[(&str, &str)]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_program-examples"));
        command.current_dir(directory.path()).envs(settings.iter().copied()).env("PEERS", listen.join(","));
        command.envs([("EXAMPLE", "conference"), ("SECRET", &secret), ("NAME", name), ("CONTROLS", "3")]);
        Process::logged(&mut command, directory.path().join(format!("{name}.log"))).unwrap()
    };
    let mut controls = [0, 1, 2].map(|number| {
        let http = format!("127.0.0.1:{}", http[number]);
        start(&format!("web-{number}"), &[("HTTP", &http), ("LISTEN", &listen[number])])
    });
    let mut workers = ["media-1", "media-2"].map(|name| start(name, &[("ROLE", "worker")]));

    // The requests are idempotent, so they are repeated until they succeed.
    let send = |control: usize, method: &str, path: &str| {
        within(DEADLINE, &format!("{method} {path} succeeds"), || request(http[control], method, path, ""))
    };
    let join = |control, room: usize, caller| send(control, "PUT", &format!("/rooms/room-{room}/{caller}"));

    // Rooms are opened until both workers have some.
    let mut hosts: Vec<String> = Vec::new();
    within(DEADLINE, "both workers have rooms", || {
        let room = hosts.len();
        hosts.push(join(room % 3, room, "ada"));
        assert_eq!(join((room + 1) % 3, room, "grace"), hosts[room]);
        hosts.len() >= ROOMS && hosts.iter().any(|host| *host != hosts[0])
    });

    controls[0].kill();
    for (room, host) in hosts.iter().enumerate() {
        assert_eq!(join(1, room, "edsger"), *host);
        assert_eq!(send(2, "GET", &format!("/rooms/room-{room}")), "3 present, 3 joins\n");
    }

    workers[0].kill();
    let mut expected = Vec::new();
    for (room, host) in hosts.iter().enumerate() {
        let is_lost = host.contains("media-1");
        expected.push(format!("room-{room}: 3 joins, {}", if is_lost { "lost" } else { "closed" }));
        if !is_lost {
            for caller in ["ada", "grace", "edsger"] {
                send(1 + room % 2, "DELETE", &format!("/rooms/room-{room}/{caller}"));
            }
        }
    }
    expected.sort();

    within(FREED_AFTER + DEADLINE, "every room is billed, and no name is left", || {
        let names = send(1, "GET", "/rooms");
        let mut bills: Vec<String> = send(2, "GET", "/bills").lines().map(str::to_owned).collect();
        bills.sort();
        if names.is_empty() && bills == expected { Ok(()) } else { Err(format!("{names} {bills:?}")) }
    });
}
