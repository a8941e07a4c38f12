//! Tests of the link table and of name conflicts between boots.

use phalanx_base::{Generation, NodeId};
use phalanx_transport::Peer;

use super::boots::AHEAD_MAX_MS;
use super::contention::{BLOCK_AFTER_LOSS, Claim, RESTART_PROBE_TIMEOUT, probe_timeout};
use super::table::Choice;
use super::*;
use crate::runtime::environment::WallClock;

fn boot(name: &str, generation: u64) -> Boot {
    Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(generation) }
}

/// The fixed wall-clock time of these tests. A process generation encodes a start time, and the generations
/// that the helper `boot` creates are long before this time.
const NOW_MS: u64 = 1_700_000_000_000;

struct FixedClock;

impl WallClock for FixedClock {
    fn unix_ms(&self) -> u64 {
        NOW_MS
    }
}

fn table(me: &str) -> LinkTable {
    LinkTable::new(boot(me, 1), Arc::new(FixedClock))
}

fn introduction(previous: Option<u64>) -> Introduction {
    let mut introduction = Introduction::default();
    introduction.previous = previous.map(Generation::from_u64);
    introduction.seen_at = Some("10.0.0.1:7000".parse().unwrap());
    introduction
}

fn claim<'a>(boot: &'a Boot, intro: &'a Introduction) -> Claim<'a> {
    Claim { boot, introduction: intro }
}

#[test]
fn predecessor_gets_a_short_probe_and_any_other_holder_a_long_one() {
    let (first, second, empty) = (boot("w", 5), boot("w", 9), Introduction::default());
    let timeout_for = |new: (&Boot, Option<u64>), holder: (&Boot, Option<u64>)| {
        probe_timeout(claim(new.0, &introduction(new.1)), claim(holder.0, &introduction(holder.1)))
    };
    assert_eq!(timeout_for((&second, Some(5)), (&first, None)), Some(RESTART_PROBE_TIMEOUT));
    for previous in [None, Some(3), Some(7)] {
        assert_eq!(
            timeout_for((&second, previous), (&first, Some(3))),
            Some(CONFLICT_PROBE_TIMEOUT),
            "{previous:?}"
        );
        assert_eq!(
            timeout_for((&first, previous), (&second, Some(3))),
            Some(CONFLICT_PROBE_TIMEOUT),
            "the holder is probed even if the newcomer is an earlier boot"
        );
    }
    assert_eq!(
        timeout_for((&first, None), (&second, Some(5))),
        None,
        "the newcomer is the holder's previous boot"
    );
    assert_eq!(timeout_for((&first, None), (&first, None)), None, "a second link of one boot");
    assert_eq!(
        probe_timeout(claim(&second, &empty), claim(&first, &introduction(None))),
        None,
        "an older version sends no introduction"
    );
    assert_eq!(
        probe_timeout(claim(&second, &introduction(None)), claim(&first, &empty)),
        Some(CONFLICT_PROBE_TIMEOUT)
    );
}

#[tokio::test(start_paused = true)]
async fn refused_boot_stays_blocked_while_the_holder_may_reconnect() {
    let links = SharedLinks::new(table("a"), Role::Control);
    let (holder, _end) = link_of(boot("w", 5), Role::Worker, false);
    assert!(matches!(links.lock().insert(holder.clone()), Ok(None)));
    let (clone, _end) = link_of(boot("w", 9), Role::Worker, false);
    links.lock().block(Instant::now(), &clone.peer().boot);
    holder.close(CloseReason::Dropped);
    links.lock().remove(&holder);
    let admission = |link| links.lock().admission(Instant::now(), link);
    assert!(matches!(admission(&clone), Admission::Blocked));
    assert_eq!(
        links.admit_introduced(&clone.peer().boot, Role::Worker, &introduction(None)),
        Ok(()),
        "the handshake succeeds so that the clone can learn the reason"
    );
    let (next, _end) = link_of(boot("w", 7), Role::Worker, false);
    assert!(matches!(admission(&next), Admission::Open), "an unrelated boot is admitted");
    let is_blocked =
        |previous| links.lock().blocked.has(Instant::now(), &next.peer().boot, &introduction(previous));
    assert!(is_blocked(Some(9)) && !is_blocked(Some(5)), "the clone's next boot is blocked too");
    tokio::time::advance(BLOCK_AFTER_LOSS).await;
    assert!(matches!(admission(&clone), Admission::Open));
}

/// A control node loses its disk and restarts with a clock that is behind, so its generation is lower than
/// before. Its link must be reported as stale.
#[tokio::test]
async fn earlier_boot_of_a_control_node_is_stale() {
    let links = SharedLinks::new(table("a"), Role::Control);
    let [later, earlier, worker] = [(9, Role::Control), (5, Role::Control), (5, Role::Worker)]
        .map(|(generation, role)| link_of(boot("b", generation), role, false));
    assert!(matches!(links.lock().insert(later.0.clone()), Ok(None)));
    later.0.close(CloseReason::PresumedGone);
    let is_stale = |link: &(Link, Link)| links.lock().is_stale(&link.0);
    assert_eq!([&later, &earlier, &worker].map(is_stale), [false, true, false]);
}

#[tokio::test]
async fn holder_keeps_its_name_although_its_clone_refused_it() {
    let links = SharedLinks::new(table("a"), Role::Control);
    let (present, _end) = link("b", false);
    assert!(matches!(links.lock().insert(present.clone()), Ok(None)));
    links.lock().block(Instant::now(), &present.peer().boot);
    present.close(CloseReason::Dropped);
    links.lock().remove(&present);
    let (next, _end) = link("b", false);
    assert!(
        matches!(links.lock().admission(Instant::now(), &next), Admission::Open),
        "the holder can reconnect"
    );
}

#[test]
fn implausible_generation_is_ignored() {
    let links = SharedLinks::new(table("a"), Role::Control);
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
async fn worker_cannot_displace_a_control_node_with_the_same_name() {
    let links = SharedLinks::new(table("a"), Role::Control);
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
async fn surviving_link_is_announced_last() {
    let links = SharedLinks::new(table("a"), Role::Control);
    let ((first, _first_end), (second, _second_end)) = (link("b", false), link("b", true));
    assert!(matches!(links.lock().insert(first.clone()), Ok(None)));
    let notified = Mutex::new(Vec::new());
    let note = |what| notified.lock().unwrap().push(what);
    let (resume, resumed) = tokio::sync::oneshot::channel::<()>();
    let notify_first = links.notify_if_current(&first, async {
        resumed.await.unwrap();
        note("first");
    });
    let notify_second = async {
        // The second link replaces the first during its notification, and waits for the lock.
        assert!(matches!(links.lock().insert(second.clone()), Ok(Some(_))));
        let notified = links.notify_if_current(&second, async { note("second") });
        tokio::join!(notified, async { resume.send(()).unwrap() }).0
    };
    assert_eq!(tokio::join!(notify_first, notify_second), (true, true));
    assert!(
        !links.notify_if_current(&first, async { note("first again") }).await,
        "a replaced link is not announced"
    );
    assert_eq!(*notified.lock().unwrap(), ["first", "second"]);
}

#[tokio::test(start_paused = true)]
async fn replaced_link_gets_a_grace_period() {
    let ((first, first_end), (second, _second_end)) = (link("b", false), link("b", true));
    let mut retiring = std::pin::pin!(retire(first.clone(), second.peer().boot.clone()));
    assert!(timeout(REPLACED_LINK_GRACE / 2, &mut retiring).await.is_err());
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
