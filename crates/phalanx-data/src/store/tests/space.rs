//! Tests that the size limit applies to the directory's real size, and that expiry needs a second clock.

use super::damage::upload;
use super::*;
use crate::store::space::allocated;

#[test]
fn the_index_stays_within_the_limit_and_removals_free_its_space() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory);
    // Each of these objects takes about twice its size in the index, which rounds allocations up.
    let batch = |round: u32| (0..8).map(move |number| format!("{round}-{number}"));
    let mut rounds = 0;
    loop {
        let writes: Vec<Write> = batch(rounds).map(|name| put(&name, 5, &[7; 33_000])).collect();
        rounds += 1;
        if store.write(10, &me(), &writes).unwrap().contains(&Written::Full) {
            break;
        }
    }
    assert!(allocated(&store.index_path()) <= config().bytes_max + (2 << 20));
    let tombstones: Vec<Write> = (0..rounds).flat_map(batch).map(|name| remove(&name, 6)).collect();
    assert!(store.write(11, &me(), &tombstones).unwrap().iter().all(|written| *written == Written::Kept));
    upload(&store, "film", 7, &vec![7; 8 << 20]);
    assert!(allocated(&store.index_path()) <= 3 << 20);
}

#[test]
fn interrupted_upload_is_evicted_for_a_new_one() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory);
    store.arrive(9, 8 << 20).unwrap().take(&vec![7; 6 << 20]).unwrap();
    upload(&store, "film", 7, &vec![7; 6 << 20]);
}

#[test]
fn a_clock_that_runs_ahead_neither_expires_nor_refuses_objects() {
    let directory = TempDir::new().unwrap();
    let store = open(&directory);
    let mut cat = put("cat", DAY_MS, b"meow");
    cat.orders.keep_ms = Some(30 * DAY_MS);
    let written = store.write_at((41 * DAY_MS, DAY_MS), &me(), std::slice::from_ref(&cat));
    assert_eq!(written.unwrap(), [Written::Kept]);
    for (agreed_ms, is_kept) in [(0, true), (DAY_MS, true), (32 * DAY_MS, false)] {
        while store.clean_up_at(41 * DAY_MS, agreed_ms).unwrap() {}
        assert_eq!(read(&store, &cat).is_some(), is_kept);
    }
}
