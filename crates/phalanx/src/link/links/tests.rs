//! Tests of the link table and of name conflicts between boots.

use phalanx_base::{Generation, NodeId};
use phalanx_transport::Peer;

use super::boots::AHEAD_MAX_MS;
use super::rivals::{Claim, FOLLOWER_WAIT, HELD_AFTER_LOSS, wait};
use super::table::Choice;
use super::*;
use crate::runtime::environment::WallClock;

fn boot(name: &str, generation: u64) -> Boot {
    Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(generation) }
}

/// The fixed time in these tests. The generations that `boot` creates are far in the past.
const NOW_MS: u64 = 1_700_000_000_000;

struct Noon;

impl WallClock for Noon {
    fn unix_ms(&self) -> u64 {
        NOW_MS
    }
}

fn table(me: &str) -> LinkTable {
    LinkTable::new(boot(me, 1), Arc::new(Noon))
}

fn says(previous: Option<u64>) -> Introduction {
    let mut says = Introduction::default();
    says.previous = previous.map(Generation::from_u64);
    says.seen_at = Some("10.0.0.1:7000".parse().unwrap());
    says
}

fn claim<'a>(boot: &'a Boot, says: &'a Introduction) -> Claim<'a> {
    Claim { boot, says }
}

#[test]
fn a_boot_replaces_the_one_that_it_follows_and_asks_after_any_other() {
    let (first, second, silent) = (boot("w", 5), boot("w", 9), Introduction::default());
    let wait_of = |new: (&Boot, Option<u64>), present: (&Boot, Option<u64>)| {
        wait(claim(new.0, &says(new.1)), claim(present.0, &says(present.1)))
    };
    assert_eq!(wait_of((&second, Some(5)), (&first, None)), Some(FOLLOWER_WAIT));
    for previous in [None, Some(3), Some(7)] {
        assert_eq!(wait_of((&second, previous), (&first, Some(3))), Some(STRANGER_WAIT), "{previous:?}");
        assert_eq!(
            wait_of((&first, previous), (&second, Some(3))),
            Some(STRANGER_WAIT),
            "the holder is probed even if the newcomer is an earlier boot"
        );
    }
    assert_eq!(
        wait_of((&first, None), (&second, Some(5))),
        None,
        "the newcomer is the holder's previous boot"
    );
    assert_eq!(wait_of((&first, None), (&first, None)), None, "a second link of one boot");
    assert_eq!(
        wait(claim(&second, &silent), claim(&first, &says(None))),
        None,
        "an older version sends no introduction"
    );
    assert_eq!(wait(claim(&second, &says(None)), claim(&first, &silent)), Some(STRANGER_WAIT));
}

#[tokio::test(start_paused = true)]
async fn who_was_refused_waits_until_the_other_has_had_time_to_come_back() {
    let links = SharedLinks::new(table("a"));
    let (present, _end) = link_of(boot("w", 5), Role::Worker, false);
    assert!(matches!(links.lock().insert(present.clone()), Ok(None)));
    let (copy, _end) = link_of(boot("w", 9), Role::Worker, false);
    links.lock().hold(Instant::now(), &copy.peer().boot);
    present.close(CloseReason::Dropped);
    links.lock().remove(&present);
    let entrance = |link| links.lock().entrance(Instant::now(), link);
    assert!(matches!(entrance(&copy), Entrance::Held));
    assert_eq!(
        links.admit_introduced(&copy.peer().boot, Role::Worker, &says(None)),
        Ok(()),
        "the handshake succeeds so that the clone can learn the reason"
    );
    let (next, _end) = link_of(boot("w", 7), Role::Worker, false);
    assert!(matches!(entrance(&next), Entrance::Open), "an unrelated boot is admitted");
    let is_held = |previous| links.lock().held.has(Instant::now(), &next.peer().boot, &says(previous));
    assert!(is_held(Some(9)) && !is_held(Some(5)), "the clone's next boot is blocked too");
    tokio::time::advance(HELD_AFTER_LOSS).await;
    assert!(matches!(entrance(&copy), Entrance::Open));
}

/// This happens to a control node that has lost its disk and whose clock is behind.
#[tokio::test]
async fn an_earlier_boot_of_a_control_node_has_to_begin_anew() {
    let links = SharedLinks::new(table("a"));
    let [later, earlier, worker] = [(9, Role::Control), (5, Role::Control), (5, Role::Worker)]
        .map(|(generation, role)| link_of(boot("b", generation), role, false));
    assert!(matches!(links.lock().insert(later.0.clone()), Ok(None)));
    later.0.close(CloseReason::PresumedGone);
    let is_stale = |link: &(Link, Link)| links.lock().is_stale(&link.0);
    assert_eq!([&later, &earlier, &worker].map(is_stale), [false, true, false]);
}

#[tokio::test]
async fn who_has_a_name_here_keeps_it_though_its_copy_has_refused_it() {
    let links = SharedLinks::new(table("a"));
    let (present, _end) = link("b", false);
    assert!(matches!(links.lock().insert(present.clone()), Ok(None)));
    links.lock().hold(Instant::now(), &present.peer().boot);
    present.close(CloseReason::Dropped);
    links.lock().remove(&present);
    let (next, _end) = link("b", false);
    assert!(
        matches!(links.lock().entrance(Instant::now(), &next), Entrance::Open),
        "the holder can reconnect"
    );
}

#[test]
fn a_number_that_is_made_up_counts_for_nothing() {
    let links = SharedLinks::new(table("a"));
    let day = |days: u64| boot("w", (NOW_MS + days * AHEAD_MAX_MS) << 16);
    links.lock().remember(&day(1), Role::Worker);
    assert_eq!(links.admit(&boot("w", 9), Role::Worker), Err(Refusal::Stale { known: day(1).generation }));
    links.lock().remember(&day(2), Role::Worker);
    links.lock().remember(&boot("v", u64::MAX), Role::Worker);
    assert_eq!(links.admit(&boot("w", 9), Role::Worker), Err(Refusal::Stale { known: day(1).generation }));
    assert_eq!(links.admit(&boot("v", 9), Role::Worker), Ok(()));
    // If this node's clock is behind, the majority's time is used.
    links.lock().set_time_ahead(AHEAD_MAX_MS as i64);
    links.lock().remember(&day(2), Role::Worker);
    assert_eq!(links.admit(&day(1), Role::Worker), Err(Refusal::Stale { known: day(2).generation }));
}

fn peer(boot: Boot, dialled: bool) -> Peer {
    Peer { boot, role: Role::Control, remote: None, dialled, wire: 1 }
}

#[test]
fn both_ends_keep_the_same_of_two_links() {
    let (a, b) = (table("a"), table("b"));
    // At either end and in either order, the link that `a` dialled is kept.
    assert_eq!(a.choose(&peer(boot("b", 1), true), &peer(boot("b", 1), false)), Choice::Refuse);
    assert_eq!(a.choose(&peer(boot("b", 1), false), &peer(boot("b", 1), true)), Choice::Take);
    assert_eq!(b.choose(&peer(boot("a", 1), false), &peer(boot("a", 1), true)), Choice::Refuse);
    assert_eq!(b.choose(&peer(boot("a", 1), true), &peer(boot("a", 1), false)), Choice::Take);
}

/// Returns both ends of an in-memory link to a control node. The link stays open while the second end is
/// held.
fn link(to: &str, dialled: bool) -> (Link, Link) {
    link_of(boot(to, 1), Role::Control, dialled)
}

fn link_of(boot_of_peer: Boot, role: Role, dialled: bool) -> (Link, Link) {
    let peer = |boot, role, dialled| Peer { boot, role, remote: None, dialled, wire: 1 };
    Link::pair(peer(boot("a", 1), Role::Control, !dialled), peer(boot_of_peer, role, dialled))
}

#[tokio::test]
async fn a_worker_does_nothing_to_a_control_node_of_its_name() {
    let links = SharedLinks::new(table("a"));
    let (control, _control_end) = link("b", false);
    assert!(matches!(links.lock().insert(control.clone()), Ok(None)));
    let greatest = boot("b", u64::MAX);
    assert_eq!(links.admit(&greatest, Role::Worker), Err(Refusal::NameTaken));
    assert_eq!(links.admit(&boot("a", u64::MAX), Role::Worker), Err(Refusal::NameTaken));
    // The worker passed the handshake while the control node had no link, and is inserted after it.
    let (worker, _worker_end) = link_of(greatest.clone(), Role::Worker, false);
    assert!(links.lock().insert(worker.clone()).is_err());
    assert!(links.lock().is_current(&control));

    let (myself, _end) = link_of(boot("a", u64::MAX), Role::Worker, true);
    assert!(links.lock().insert(myself).is_err(), "a dialled worker with this node's name is refused");

    links.lock().remove(&control);
    assert_eq!(links.admit(&greatest, Role::Worker), Ok(()));
    assert!(matches!(links.lock().insert(worker), Ok(None)));
    assert_eq!(links.admit(&boot("b", 2), Role::Control), Ok(()));
    assert!(
        matches!(links.lock().insert(link("b", false).0), Ok(Some(_))),
        "the control node displaces the worker"
    );
}

#[tokio::test]
async fn the_link_that_stays_is_told_last_whoever_was_quicker() {
    let links = SharedLinks::new(table("a"));
    let ((first, _first_end), (second, _second_end)) = (link("b", false), link("b", true));
    assert!(matches!(links.lock().insert(first.clone()), Ok(None)));
    let told = Mutex::new(Vec::new());
    let note = |what| told.lock().unwrap().push(what);
    let (go_on, may_go_on) = tokio::sync::oneshot::channel::<()>();
    let tell_first = links.tell_of(&first, async {
        may_go_on.await.unwrap();
        note("first");
    });
    let tell_second = async {
        // The second link replaces the first during its notification, and waits for the lock.
        assert!(matches!(links.lock().insert(second.clone()), Ok(Some(_))));
        let told = links.tell_of(&second, async { note("second") });
        tokio::join!(told, async { go_on.send(()).unwrap() }).0
    };
    assert_eq!(tokio::join!(tell_first, tell_second), (true, true));
    assert!(!links.tell_of(&first, async { note("first again") }).await, "a replaced link is not announced");
    assert_eq!(*told.lock().unwrap(), ["first", "second"]);
}

#[tokio::test(start_paused = true)]
async fn what_is_under_way_on_a_link_that_is_replaced_may_end() {
    let ((first, first_end), (second, _second_end)) = (link("b", false), link("b", true));
    let mut retiring = std::pin::pin!(retire(first.clone(), second.peer().boot.clone()));
    assert!(timeout(REPLACED_KEPT / 2, &mut retiring).await.is_err());
    assert!(!first.is_closed());
    retiring.await;
    assert!(first_end.is_closed());
    // A link that a later boot of the peer replaces is closed at once.
    retire(second.clone(), boot("b", 2)).await;
    assert!(second.is_closed());
    // A link that is already closed needs no grace period either.
    retire(first, boot("b", 1)).await;
}

#[test]
fn the_latest_boot_of_a_peer_is_remembered() {
    let mut table = table("a");
    for generation in [3, 7, 5] {
        table.remember(&boot("b", generation), Role::Worker);
    }
    assert_eq!(table.generation(&boot("b", 0).node, Role::Worker), Some(Generation::from_u64(7)));
    assert_eq!(table.generation(&boot("b", 0).node, Role::Control), None);
    assert_eq!(table.generation(&boot("c", 0).node, Role::Worker), None);
}

#[test]
fn a_newer_boot_replaces_and_a_second_dial_does_not() {
    let table = table("a");
    assert_eq!(table.choose(&peer(boot("b", 1), true), &peer(boot("b", 2), false)), Choice::Take);
    assert_eq!(table.choose(&peer(boot("b", 2), true), &peer(boot("b", 1), true)), Choice::Refuse);
    assert_eq!(table.choose(&peer(boot("b", 2), true), &peer(boot("b", 2), true)), Choice::Refuse);
}
