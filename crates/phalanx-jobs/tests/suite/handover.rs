//! Tests how an owner hands workers over: at a limited rate, handling no events after its offer, and
//! remaining the owner if the handover fails.

use std::time::Duration;

use bytes::Bytes;
use phalanx_base::{Boot, Fence, Generation, Lane, Role};
use phalanx_jobs::wire::{Message, Offer, TaskId};
use phalanx_jobs::{
    Config, ControlEvent, GIVING_PAUSE, GIVING_STEP_MAX, LinkNumber, MOVES_IN_FLIGHT_MAX, MOVES_PER_SECOND,
    Transmit, WorkerLink,
};

use crate::common::{Fleet, To, World, bytes, node, start};

const SECOND: Duration = Duration::from_secs(1);

/// How long the roster must stay unchanged before handovers start, in the default configuration.
const SETTLE: Duration = Duration::from_secs(10);

/// Returns the number of redirects sent to workers since the last call.
fn redirects(fleet: &mut Fleet) -> usize {
    let sent = fleet.sent();
    let redirect = |frame| matches!(Message::from_frame(frame), Ok(Message::Redirect(_)));
    sent.iter().filter(|transmit| redirect(&transmit.frame)).count()
}

#[test]
fn handovers_are_limited_per_second_and_in_flight() {
    let mut fleet = Fleet::new(300);
    fleet.set_view(|view| view.acting = Some("b"));
    fleet.advance_with_heartbeats(SETTLE - Duration::from_millis(1));
    assert_eq!(redirects(&mut fleet), 0, "the roster has not settled");
    fleet.advance(Duration::from_millis(1));
    let burst = redirects(&mut fleet);
    assert!((1..=10).contains(&burst), "{burst} handovers started at once");
    // Each finished handover frees a slot for the next one.
    for gone in 0..50 {
        fleet.stand_down(gone);
        fleet.advance(SECOND / 100);
    }
    let half = redirects(&mut fleet);
    assert!((49..=51).contains(&half), "{half} of {MOVES_PER_SECOND} in half a second");
    fleet.advance(SECOND);
    assert_eq!(burst + half + redirects(&mut fleet) - 50, MOVES_IN_FLIGHT_MAX);
    (50..60).for_each(|gone| fleet.stand_down(gone));
    fleet.advance(SECOND);
    assert_eq!(redirects(&mut fleet), 10);
    // A draining node skips the settle time and waits only for the rate limit.
    fleet.set_view(|view| (view.acting, view.leaving) = (Some("c"), true));
    fleet.advance(Duration::ZERO);
    assert!(redirects(&mut fleet) > 0);
}

/// More workers need a handover than may move at once, and none of them can link to its next owner. They must
/// not block the queue: even the last worker must be sent a redirect.
#[test]
fn workers_that_cannot_move_do_not_block_others() {
    let mut fleet = Fleet::new(3 * MOVES_IN_FLIGHT_MAX as u64);
    let (last, _) = *fleet.links.values().last().unwrap();
    fleet.set_view(|view| view.acting = Some("b"));
    fleet.advance_with_heartbeats(200 * SECOND);
    let is_redirect = |transmit: &Transmit| {
        transmit.link == last && matches!(Message::from_frame(&transmit.frame), Ok(Message::Redirect(_)))
    };
    assert!(fleet.sent().iter().any(is_redirect));
}

#[test]
fn generation_claimed_by_a_worker_under_a_control_nodes_name_is_forgotten() {
    let mut fleet = Fleet::new(0);
    for (link, generation, role) in [(1, u64::MAX, Role::Worker), (2, 5, Role::Control)] {
        let boot = Boot { node: node("b"), generation: Generation::from_u64(generation) };
        fleet.core.handle_link(fleet.now, WorkerLink { link: LinkNumber(link), boot, role });
    }
    let closes = |event: &ControlEvent| matches!(event, ControlEvent::CloseLink(LinkNumber(2), _));
    assert!(!fleet.events().iter().any(closes));
}

/// A control node also runs a worker of its own. Here, node `b` should host that worker, and is alive but has
/// no link to this node. After a timeout, this node must claim the worker itself.
#[test]
fn control_node_claims_its_own_worker_if_no_other_node_does() {
    let mut fleet = Fleet::new(0);
    fleet.set_view(|view| view.acting = Some("b"));
    let boot = Boot { node: node("a"), generation: Generation::from_u64(1) };
    fleet.core.handle_link(fleet.now, WorkerLink { link: LinkNumber(1), boot, role: Role::Control });
    let claims = |fleet: &mut Fleet| {
        let sent = fleet.sent();
        sent.iter().any(|transmit| matches!(Message::from_frame(&transmit.frame), Ok(Message::Attach(_))))
    };
    fleet.advance(5 * SECOND);
    assert!(!claims(&mut fleet), "b may still claim the worker");
    fleet.advance(10 * SECOND);
    assert!(claims(&mut fleet));
}

#[test]
fn redirected_worker_is_redirected_again_when_the_owner_changes() {
    let mut world = World::new(Role::Worker, Config::default());
    world.automatic = false;
    world.connect("b");
    world.settle();
    assert_eq!(world.worker.redirected, Some(node("a")));
    world.set_view("b", |view| view.acting = Some("c"));
    world.settle();
    assert_eq!(world.worker.redirected, Some(node("c")));
}

/// Returns a world with a running task, in which `a`'s offer of the worker to `b` is still in flight.
fn offered() -> (World, LinkNumber, TaskId) {
    let mut world = World::attached();
    let task = TaskId(world.call("a", start()));
    world.settle();
    let link = world.connect("b");
    world.automatic = false;
    world.settle();
    world.set_view("a", |view| (view.acting, view.leaving) = (Some("b"), true));
    world.set_view("b", |view| view.acting = Some("b"));
    while world.deliver(link, To::Worker, Lane::Control) || world.deliver(link, To::Control, Lane::Control) {}
    assert!(world.deliver_peer_message("a", "b"), "b requests the worker");
    let message = world.peer_messages[&("b", "a")].front();
    assert!(matches!(message, Some(Message::Offer(_))), "{message:?}");
    (world, link, task)
}

/// Delivers all frames on `a`'s link in both directions, and nothing else.
fn exchange_with_a(world: &mut World) {
    let link = world.links_of("a")[0];
    for lane in [Lane::Control, Lane::Event, Lane::Request] {
        while world.deliver(link, To::Control, lane) || world.deliver(link, To::Worker, lane) {}
    }
}

#[test]
fn owner_handles_and_acknowledges_nothing_after_its_offer() {
    let (mut world, _, task) = offered();
    world.emit(&task, bytes("1"));
    exchange_with_a(&mut world);
    assert_eq!(world.control("a").pending_batches.len(), 0, "the event should not be passed to a handler");
    world.automatic = true;
    world.settle();
    assert!(world.hosts("b"));
    assert_eq!(world.history.handled(world.worker.boot.generation, &task), [1]);
    assert_eq!(world.control("a").dispatched.len(), 0, "only b should have handled the event");
}

#[test]
fn unanswered_offer_expires_and_queued_events_are_handled() {
    let (mut world, link, task) = offered();
    world.emit(&task, bytes("1"));
    exchange_with_a(&mut world);
    world.peer_messages.clear();
    // `b` is unreachable from here on. Cut its link to the worker too, so that it cannot claim.
    world.cut(link, true, true);
    world.advance(GIVING_STEP_MAX - Duration::from_millis(1));
    assert_eq!(world.control("a").pending_batches.len(), 0);
    world.advance(Duration::from_millis(1));
    assert_eq!(world.control("a").pending_batches.len(), 1, "a should resume handling events");
    assert_eq!(world.fence("a"), Some(1));
    world.worker.redirected = None;
    world.automatic = true;
    world.advance(GIVING_PAUSE - SECOND);
    assert!(world.links_of("b").is_empty(), "a should back off for ten seconds");
    world.advance(2 * SECOND);
    assert_eq!(world.fence("b"), Some(2), "a should then retry the handover");
    assert_eq!(world.history.handled(world.worker.boot.generation, &task), [1]);
}

#[test]
fn offer_cannot_be_revoked_and_the_receiver_hands_the_worker_back() {
    let (mut world, ..) = offered();
    // The acting owner changes while the offer is in flight. `a` must not resume, because `b` may use the
    // offer at any moment.
    world.set_view("a", |view| (view.acting, view.leaving) = (Some("a"), false));
    world.automatic = true;
    world.settle();
    assert_eq!((world.fence("a"), world.fence("b")), (None, Some(2)), "b has not learned of the change");
    world.set_view("b", |view| view.acting = Some("a"));
    world.advance(SETTLE + SECOND);
    assert_eq!((world.fence("a"), world.fence("b")), (Some(3), None));
}

#[test]
fn messages_of_an_earlier_handover_are_ignored() {
    let (mut world, _, task) = offered();
    let offer = world.peer_messages[&("b", "a")].front().cloned().unwrap();
    world.set_view("b", |view| view.acting = Some("a"));
    assert!(world.deliver_peer_message("b", "a"), "b declines");
    let declined = world.peer_messages[&("a", "b")].back().cloned().unwrap();
    assert!(matches!(declined, Message::Declined(_)));
    assert!(world.deliver_peer_message("a", "b"));
    world.set_view("b", |view| view.acting = Some("b"));
    world.jump(GIVING_PAUSE - SECOND);
    // `a` is about to retry when a duplicate of the old offer arrives.
    world.peer_messages.get_mut(&("b", "a")).unwrap().push_front(offer);
    assert!(world.deliver_peer_message("b", "a"));
    assert!(
        matches!(world.peer_messages[&("a", "b")].back(), Some(Message::Declined(_))),
        "b should decline the duplicate"
    );
    world.peer_messages.clear();
    while world.peer_messages.get(&("b", "a")).is_none_or(|messages| messages.is_empty()) {
        world.jump(SECOND);
        exchange_with_a(&mut world);
        let link = world.links_of("b")[0];
        while world.deliver(link, To::Worker, Lane::Control)
            || world.deliver(link, To::Control, Lane::Control)
        {}
        while world.deliver_peer_message("a", "b") {}
    }
    // The second offer has been sent when a duplicate of the response to the first one arrives.
    world.peer_messages.entry(("a", "b")).or_default().push_front(declined);
    assert!(world.deliver_peer_message("a", "b"));
    world.emit(&task, bytes("1"));
    exchange_with_a(&mut world);
    assert_eq!(world.control("a").pending_batches.len(), 0, "a should still handle no events");
    world.automatic = true;
    world.settle();
    assert_eq!((world.fence("a"), world.fence("b")), (None, Some(2)));
    assert_eq!(world.history.handled(world.worker.boot.generation, &task), [1]);
}

/// A control node that has declined a handover offer must also decline a duplicate of it, even after the
/// worker has disconnected and reconnected. Such a duplicate can arrive when the node next claims the worker.
#[test]
fn duplicate_of_a_declined_offer_is_declined_after_the_worker_reconnects() {
    let mut fleet = Fleet::new(0);
    fleet.set_view(|view| view.acting = Some("b"));
    fleet.attach(1);
    let offer = Offer {
        worker: node("w001"),
        generation: Generation::from_u64(1),
        fence: Fence(1),
        number: 1,
        valid_ms: 10_000,
        token: Bytes::new(),
        states: Vec::new(),
    };
    let declines = |fleet: &mut Fleet| {
        fleet.core.handle_offer(fleet.now, node("b"), offer.clone());
        fleet.events().iter().any(|event| matches!(event, ControlEvent::Decline { .. }))
    };
    assert!(declines(&mut fleet), "a is not the acting owner");
    fleet.lose(1, false);
    fleet.set_view(|view| view.acting = Some("a"));
    let boot = Boot { node: node("w001"), generation: Generation::from_u64(1) };
    fleet.core.handle_link(fleet.now, WorkerLink { link: LinkNumber(9), boot, role: Role::Worker });
    assert!(declines(&mut fleet), "the duplicate should be declined");
}
