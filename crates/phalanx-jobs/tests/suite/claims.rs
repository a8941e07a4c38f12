//! Tests which claims a worker accepts, and what the fence that it issues permits.

use std::time::Duration;

use phalanx_base::{Fence, Lane, NodeStatus};
use phalanx_jobs::wire::{Attach, Call, Hosting, Message, Release, Standby};
use phalanx_jobs::{LINGER, LOST_PROXY_KEPT, LinkEnd, LinkNumber, OWNER_HELD_MIN, Outcome, Reason};

use crate::common::{To, World, node, request};

const SECOND: Duration = Duration::from_secs(1);

/// Delivers all frames on the control lane of one link. Frames on other lanes and links stay queued.
fn exchange_frames(world: &mut World, link: LinkNumber) {
    while world.deliver(link, To::Worker, Lane::Control) || world.deliver(link, To::Control, Lane::Control) {}
}

/// Returns a world in which `a` hosts the worker, and `b` considers `a` down and claims the worker. `b` has
/// the given roster version. Its claim comes after the initial period in which the worker rejects such
/// claims.
fn rival(roster: u64) -> World {
    let mut world = World::attached();
    world.advance(OWNER_HELD_MIN);
    world.set_view("b", |view| {
        view.acting = Some("b");
        view.down.insert("a");
        // `set_view` increments the roster version.
        view.roster = roster - 1;
    });
    world.connect("b");
    world.advance(3 * SECOND);
    world
}

#[test]
fn newer_roster_wins_and_the_greater_name_breaks_ties() {
    assert_eq!(rival(2).fence("b"), Some(2), "b has the newer roster");
    assert_eq!(rival(1).fence("b"), Some(2), "the rosters are equal, and b has the greater name");
    let mut world = World::attached();
    world.set_acting("b");
    world.advance(10 * SECOND);
    assert_eq!(world.fence("b"), Some(2));
    world.advance(OWNER_HELD_MIN);
    world.set_view("a", |view| {
        view.acting = Some("a");
        view.down.insert("b");
        view.roster -= 1;
    });
    world.advance(30 * SECOND);
    assert_eq!(
        (world.fence("a"), world.fence("b")),
        (None, Some(2)),
        "the rosters are equal, and a has the lesser name"
    );
    world.set_view("a", |_| {});
    world.connect("a");
    world.advance(3 * SECOND);
    assert_eq!(world.fence("a"), Some(3), "a has the newer roster now");
}

#[test]
fn standby_hosts_a_stranded_worker_and_hands_it_back() {
    let mut world = World::attached();
    // The worker does not connect to `a` when it is redirected there.
    world.automatic = false;
    let link = world.links_of("a")[0];
    world.cut(link, true, true);
    world.connect("b");
    world.advance(SECOND);
    assert_eq!(world.worker.redirected, Some(node("a")), "a is alive and is the acting owner");
    assert_eq!((world.fence("a"), world.fence("b")), (None, None));
    world.strand("b");
    world.advance(SECOND);
    assert_eq!(world.fence("b"), None, "b is not the owner that the worker must reach");
    world.strand("a");
    world.advance(20 * SECOND);
    assert_eq!((world.fence("a"), world.fence("b")), (None, Some(2)));
    assert_eq!(world.worker.redirected, Some(node("a")), "b should keep redirecting the worker to a");
    world.strand("a");
    world.advance(SECOND);
    assert_eq!(world.fence("b"), Some(2), "a worker that has an owner is not stranded");
    world.connect("a");
    world.advance(60 * SECOND);
    assert_eq!((world.fence("a"), world.fence("b")), (Some(3), None));
}

/// Returns a test world in which control node `c` should host the worker. The worker has links only to `a`
/// and `b`, and reports that it cannot reach `c`.
fn stranded_from_c() -> World {
    let mut world = World::attached();
    let link = world.links_of("a")[0];
    world.cut(link, true, true);
    for name in ["a", "b"] {
        world.set_view(name, |view| view.acting = Some("c"));
        world.connect(name);
    }
    world.advance(SECOND);
    world.strand("c");
    world
}

/// A worker cannot reach its owner, so `a` and `b` both claim it, and `a` wins. Before `b` learns that it
/// lost, `b` becomes the node that should host the worker. It must still end up hosting the worker.
#[test]
fn standby_that_becomes_the_acting_owner_requests_a_handover() {
    let mut world = stranded_from_c();
    let links = [world.links_of("a")[0], world.links_of("b")[0]];
    for to in [To::Control, To::Worker] {
        assert!(links.iter().all(|link| world.deliver(*link, to, Lane::Control)));
    }
    world.set_acting("b");
    world.advance(30 * SECOND);
    assert_eq!((world.fence("a"), world.fence("b").is_some()), (None, true));
}

#[test]
fn only_one_of_two_standbys_hosts_a_stranded_worker() {
    let mut world = stranded_from_c();
    world.advance(20 * SECOND);
    let fences = (world.fence("a"), world.fence("b"));
    assert!(matches!(fences, (Some(2), None) | (None, Some(2))), "{fences:?}");
}

#[test]
fn claim_is_compared_with_the_latest_roster_of_the_owner() {
    let mut world = World::attached();
    world.set_view("a", |view| view.roster = 8);
    // The next heartbeat carries the new roster version to the worker.
    world.advance(OWNER_HELD_MIN);
    world.set_view("b", |view| {
        view.acting = Some("b");
        view.down.insert("a");
        view.roster = 7;
    });
    world.connect("b");
    world.advance(30 * SECOND);
    assert_eq!(world.fence("a"), Some(1), "a has roster version 9, and b only 8");
    world.set_view("b", |view| view.roster = 9);
    world.advance(3 * SECOND);
    assert_eq!(world.fence("b"), Some(2));
}

#[test]
fn newer_boot_of_the_owner_wins_before_the_old_link_times_out() {
    let mut world = World::attached();
    let old = world.links_of("a")[0];
    world.cut(old, false, true);
    assert_eq!(world.worker.core.owner(), Some(&node("a")), "the worker has not detected the loss");
    world.crash("a");
    world.connect("a");
    world.settle();
    assert_eq!(world.fence("a"), Some(2));
    assert_eq!(world.worker.core.status(), NodeStatus::Ready);
}

#[test]
fn older_link_of_the_same_boot_does_not_win() {
    let mut world = World::attached();
    let older = world.links_of("a")[0];
    world.connect("a");
    world.settle();
    assert_eq!(world.fence("a"), Some(2));
    let claim = Attach {
        roster: phalanx_base::RosterVersion(99),
        last_fence: Fence(50),
        sees_down: Some(node("a")),
        handover_token: None,
        standbys: Vec::new(),
    };
    let frame = Message::from(claim).to_frame();
    let now = world.now;
    world.worker.core.handle_frame(now, older, Lane::Control, &frame).unwrap();
    world.settle();
    assert_eq!(world.fence("a"), Some(2));
}

#[test]
fn refusal_names_the_owner_and_the_claimant_requests_a_handover() {
    let mut world = World::attached();
    world.set_view("b", |view| view.acting = Some("b"));
    let link = world.connect("b");
    assert!(world.deliver(link, To::Worker, Lane::Control), "the claim arrives");
    let lanes = &world.wires[&link].lanes[&(To::Control, Lane::Control)];
    let Ok(Message::Nack(nack)) = Message::from_frame(&lanes[0]) else { panic!("{lanes:?}") };
    assert_eq!((nack.present, nack.fence), (node("a"), Fence(1)));
    exchange_frames(&mut world, link);
    let Some(Message::Wanted(wanted)) = world.peer_messages[&("a", "b")].front() else {
        panic!("{:?}", world.peer_messages)
    };
    assert_eq!((&wanted.worker, wanted.generation), (&node("w"), world.worker.boot.generation));
    // The claimant sends no request to an owner that it considers down.
    world.peer_messages.clear();
    world.set_view("b", |view| view.down.extend(["a"]));
    world.jump(2 * SECOND);
    exchange_frames(&mut world, link);
    assert!(world.peer_messages.values().all(|messages| messages.is_empty()), "{:?}", world.peer_messages);
}

#[test]
fn unowned_worker_runs_nothing_until_the_next_grant() {
    let mut world = World::attached();
    let link = world.links_of("a")[0];
    let id = world.call("a", request());
    // `a` releases the worker, and the release overtakes the call. No other node claims the worker.
    world.set_view("a", |view| (view.acting, view.may_give) = (Some("b"), false));
    let now = world.now;
    world.control("a").core.release_all(now);
    world.drain();
    world.automatic = false;
    while world.deliver(link, To::Worker, Lane::Control) {}
    assert_eq!((world.worker.core.owner(), world.worker.core.status()), (None, NodeStatus::Connecting));
    assert!(world.deliver(link, To::Worker, Lane::Request), "the call arrives");
    assert_eq!(world.worker.requests.len(), 0);
    world.settle();
    assert_eq!(world.control("a").outcomes(&id), [&Outcome::NotExecuted(Reason::Fenced)]);
    // The next grant has a new fence, so a release under the old fence is ignored.
    world.set_acting("b");
    let next = world.connect("b");
    world.settle();
    assert_eq!(world.fence("b"), Some(2));
    let release =
        Release { fence: Fence(1), owner: Standby { node: node("a"), addresses: Default::default() } };
    for link in [link, next] {
        let frame = Message::from(release.clone()).to_frame();
        world.worker.core.handle_frame(now, link, Lane::Control, &frame).unwrap();
    }
    assert_eq!(world.worker.core.owner(), Some(&node("b")));
}

#[test]
fn call_from_a_former_owner_is_fenced_and_does_not_run() {
    let mut world = World::attached();
    let link = world.links_of("a")[0];
    world.connect("b");
    // `a` sends a call to the worker as if the stand-down had not reached it yet.
    world.automatic = false;
    world.set_acting("b");
    world.advance(10 * SECOND);
    world.jump(Duration::ZERO);
    assert!(world.hosts("b"));
    let generation = world.worker.boot.generation;
    let id = phalanx_jobs::wire::CallId { caller: world.controls["a"].boot.clone(), sequence: 77 };
    let call = Call { id: id.clone(), fence: Fence(1), generation, remaining_ms: 1_000, verb: request() };
    let now = world.now;
    world.worker.core.handle_frame(now, link, Lane::Request, &Message::from(call).to_frame()).unwrap();
    let sent = std::iter::from_fn(|| world.worker.core.poll_transmit())
        .map(|transmit| Message::from_frame(&transmit.frame).unwrap())
        .collect::<Vec<_>>();
    let [Message::Outcome(sent)] = &sent[..] else { panic!("{sent:?}") };
    assert_eq!((&sent.id, &sent.outcome), (&id, &Outcome::NotExecuted(Reason::Fenced)));
    assert_eq!(world.worker.requests.len(), 0);
}

#[test]
fn call_for_a_moved_worker_is_refused_as_not_hosted() {
    let mut world = World::attached();
    world.set_acting("b");
    world.advance(10 * SECOND);
    let stale = world.call("a", request());
    assert_eq!(world.control("a").outcomes(&stale), [&Outcome::NotExecuted(Reason::NotHosted)]);
    assert_eq!(world.hosting("a"), Hosting::Between);
    let current = world.call("b", request());
    world.settle();
    world.answer(&current);
    world.settle();
    assert!(matches!(world.control("b").outcomes(&current)[..], [Outcome::Done(_)]));
}

#[test]
fn lost_worker_is_disconnected_for_two_minutes_then_forgotten() {
    let mut world = World::attached();
    let link = world.links_of("a")[0];
    world.cut(link, true, true);
    world.advance(LOST_PROXY_KEPT - Duration::from_millis(1));
    assert_eq!(world.hosting("a"), Hosting::NotConnected);
    let reported = world.control("a").statuses.len();
    world.advance(Duration::from_millis(1));
    assert_eq!((world.hosting("a"), world.control("a").forgotten), (Hosting::Unknown, 1));
    world.advance(600 * SECOND);
    assert_eq!(
        (world.control("a").statuses.len(), world.control("a").forgotten),
        (reported, 1),
        "no further status changes should be reported"
    );
    world.connect("a");
    world.settle();
    assert_eq!(world.fence("a"), Some(2), "a new link should attach the worker again");
}

#[test]
fn worker_that_renews_its_link_is_awaited_for_a_limited_time() {
    for comes_back in [true, false] {
        let mut world = World::attached();
        let (link, now) = (world.links_of("a")[0], world.now);
        world.control("a").core.handle_link_ended(now, link, LinkEnd::Renewed);
        world.cut(link, true, false);
        let early = world.call("a", request());
        assert_eq!(world.control("a").outcomes(&early), [&Outcome::NotExecuted(Reason::NotHosted)]);
        assert_eq!(world.hosting("a"), Hosting::Between, "the same state as during a handover");
        if comes_back {
            world.connect("a");
            world.settle();
            assert!(world.hosts("a"));
        }
        world.advance(5 * SECOND);
        assert_eq!(world.hosting("a") == Hosting::NotConnected, !comes_back);
    }
}

#[test]
fn minority_side_hosts_unowned_workers() {
    let mut world = World::attached();
    world.crash("a");
    world.set_view("b", |view| {
        view.acting = Some("b");
        view.down.insert("a");
        view.may_give = false;
    });
    world.connect("b");
    world.settle();
    assert_eq!(world.fence("b"), Some(2));
    // The network partition heals. The ring assigns the worker to `a`, but `b` hands nothing over until it
    // sees a majority of the control nodes.
    world.set_view("b", |view| {
        view.acting = Some("a");
        view.down.clear();
    });
    world.connect("a");
    world.advance(60 * SECOND);
    assert_eq!(world.fence("b"), Some(2));
    world.set_view("b", |view| view.may_give = true);
    world.advance(10 * SECOND + LINGER);
    assert_eq!((world.fence("a"), world.fence("b")), (Some(3), None));
}
