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

use crate::common::{Crowd, To, World, bytes, node, start};

const SECOND: Duration = Duration::from_secs(1);

/// The settle time in the default configuration.
const SETTLE: Duration = Duration::from_secs(10);

/// Returns the number of redirects sent to workers since the last call.
fn called(crowd: &mut Crowd) -> usize {
    let sent = crowd.sent();
    let redirect = |frame| matches!(Message::from_frame(frame), Ok(Message::Redirect(_)));
    sent.iter().filter(|transmit| redirect(&transmit.frame)).count()
}

#[test]
fn so_many_workers_move_in_a_second_and_so_many_at_one_time() {
    let mut crowd = Crowd::new(300);
    crowd.set_view(|view| view.acting = Some("b"));
    crowd.pass_alive(SETTLE - Duration::from_millis(1));
    assert_eq!(called(&mut crowd), 0, "the roster has not settled");
    crowd.pass(Duration::from_millis(1));
    let burst = called(&mut crowd);
    assert!((1..=10).contains(&burst), "{burst} handovers started at once");
    // Each finished handover frees a slot for the next one.
    for gone in 0..50 {
        crowd.stand_down(gone);
        crowd.pass(SECOND / 100);
    }
    let half = called(&mut crowd);
    assert!((49..=51).contains(&half), "{half} of {MOVES_PER_SECOND} in half a second");
    crowd.pass(SECOND);
    assert_eq!(burst + half + called(&mut crowd) - 50, MOVES_IN_FLIGHT_MAX);
    (50..60).for_each(|gone| crowd.stand_down(gone));
    crowd.pass(SECOND);
    assert_eq!(called(&mut crowd), 10);
    // A draining node skips the settle time and waits only for the rate limit.
    crowd.set_view(|view| (view.acting, view.leaving) = (Some("c"), true));
    crowd.pass(Duration::ZERO);
    assert!(called(&mut crowd) > 0);
}

/// The workers have no link to their next owner, and there are more of them than may move at once.
#[test]
fn workers_that_cannot_move_hold_up_no_others() {
    let mut crowd = Crowd::new(3 * MOVES_IN_FLIGHT_MAX as u64);
    let (last, _) = *crowd.links.values().last().unwrap();
    crowd.set_view(|view| view.acting = Some("b"));
    crowd.pass_alive(200 * SECOND);
    let is_called = |transmit: &Transmit| {
        transmit.link == last && matches!(Message::from_frame(&transmit.frame), Ok(Message::Redirect(_)))
    };
    assert!(crowd.sent().iter().any(is_called));
}

#[test]
fn what_a_worker_has_said_under_a_control_nodes_name_is_forgotten() {
    let mut crowd = Crowd::new(0);
    for (link, generation, role) in [(1, u64::MAX, Role::Worker), (2, 5, Role::Control)] {
        let boot = Boot { node: node("b"), generation: Generation::from_u64(generation) };
        crowd.core.handle_link(crowd.now, WorkerLink { link: LinkNumber(link), boot, role });
    }
    let closes = |event: &ControlEvent| matches!(event, ControlEvent::CloseLink(LinkNumber(2), _));
    assert!(!crowd.events().iter().any(closes));
}

/// The acting owner `b` is alive but has no link to this node.
#[test]
fn a_control_node_claims_its_own_worker_when_nobody_else_does() {
    let mut crowd = Crowd::new(0);
    crowd.set_view(|view| view.acting = Some("b"));
    let boot = Boot { node: node("a"), generation: Generation::from_u64(1) };
    crowd.core.handle_link(crowd.now, WorkerLink { link: LinkNumber(1), boot, role: Role::Control });
    let claims = |crowd: &mut Crowd| {
        let sent = crowd.sent();
        sent.iter().any(|transmit| matches!(Message::from_frame(&transmit.frame), Ok(Message::Attach(_))))
    };
    crowd.pass(5 * SECOND);
    assert!(!claims(&mut crowd), "b may still claim the worker");
    crowd.pass(10 * SECOND);
    assert!(claims(&mut crowd));
}

#[test]
fn a_worker_that_was_sent_to_an_owner_is_sent_on_when_that_changes() {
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
    assert!(world.deliver_word("a", "b"), "b requests the worker");
    let word = world.words[&("b", "a")].front();
    assert!(matches!(word, Some(Message::Offer(_))), "{word:?}");
    (world, link, task)
}

/// Delivers all frames on `a`'s link in both directions, and nothing else.
fn carry_to_a(world: &mut World) {
    let link = world.links_of("a")[0];
    for lane in [Lane::Control, Lane::Event, Lane::Request] {
        while world.deliver(link, To::Control, lane) || world.deliver(link, To::Worker, lane) {}
    }
}

#[test]
fn from_its_offer_on_the_owner_handles_and_acknowledges_nothing() {
    let (mut world, _, task) = offered();
    world.emit(&task, bytes("1"));
    carry_to_a(&mut world);
    assert_eq!(world.control("a").hand.len(), 0, "the event should not be passed to a handler");
    world.automatic = true;
    world.settle();
    assert!(world.hosts("b"));
    assert_eq!(world.history.handled(world.worker.boot.generation, &task), [1]);
    assert_eq!(world.control("a").handed.len(), 0, "only b should have handled the event");
}

#[test]
fn an_offer_that_is_not_answered_ends_and_the_events_that_waited_are_handled() {
    let (mut world, link, task) = offered();
    world.emit(&task, bytes("1"));
    carry_to_a(&mut world);
    world.words.clear();
    // `b` is unreachable from here on. Cut its link to the worker too, so that it cannot claim.
    world.cut(link, true, true);
    world.pass(GIVING_STEP_MAX - Duration::from_millis(1));
    assert_eq!(world.control("a").hand.len(), 0);
    world.pass(Duration::from_millis(1));
    assert_eq!(world.control("a").hand.len(), 1, "a should resume handling events");
    assert_eq!(world.fence("a"), Some(1));
    world.worker.redirected = None;
    world.automatic = true;
    world.pass(GIVING_PAUSE - SECOND);
    assert!(world.links_of("b").is_empty(), "a should back off for ten seconds");
    world.pass(2 * SECOND);
    assert_eq!(world.fence("b"), Some(2), "a should then retry the handover");
    assert_eq!(world.history.handled(world.worker.boot.generation, &task), [1]);
}

#[test]
fn an_offer_cannot_be_taken_back_and_the_receiver_gives_the_worker_back_itself() {
    let (mut world, ..) = offered();
    // The acting owner changes while the offer is in flight. `a` must not resume, because `b` may use the
    // offer at any moment.
    world.set_view("a", |view| (view.acting, view.leaving) = (Some("a"), false));
    world.automatic = true;
    world.settle();
    assert_eq!((world.fence("a"), world.fence("b")), (None, Some(2)), "b has not learned of the change");
    world.set_view("b", |view| view.acting = Some("a"));
    world.pass(SETTLE + SECOND);
    assert_eq!((world.fence("a"), world.fence("b")), (Some(3), None));
}

#[test]
fn a_word_of_a_handover_that_is_over_means_nothing() {
    let (mut world, _, task) = offered();
    let offer = world.words[&("b", "a")].front().cloned().unwrap();
    world.set_view("b", |view| view.acting = Some("a"));
    assert!(world.deliver_word("b", "a"), "b declines");
    let declined = world.words[&("a", "b")].back().cloned().unwrap();
    assert!(matches!(declined, Message::Declined(_)));
    assert!(world.deliver_word("a", "b"));
    world.set_view("b", |view| view.acting = Some("b"));
    world.jump(GIVING_PAUSE - SECOND);
    // `a` is about to retry when a duplicate of the old offer arrives.
    world.words.get_mut(&("b", "a")).unwrap().push_front(offer);
    assert!(world.deliver_word("b", "a"));
    assert!(
        matches!(world.words[&("a", "b")].back(), Some(Message::Declined(_))),
        "b should decline the duplicate"
    );
    world.words.clear();
    while world.words.get(&("b", "a")).is_none_or(|words| words.is_empty()) {
        world.jump(SECOND);
        carry_to_a(&mut world);
        let link = world.links_of("b")[0];
        while world.deliver(link, To::Worker, Lane::Control)
            || world.deliver(link, To::Control, Lane::Control)
        {}
        while world.deliver_word("a", "b") {}
    }
    // The second offer has been sent when a duplicate of the response to the first one arrives.
    world.words.entry(("a", "b")).or_default().push_front(declined);
    assert!(world.deliver_word("a", "b"));
    world.emit(&task, bytes("1"));
    carry_to_a(&mut world);
    assert_eq!(world.control("a").hand.len(), 0, "a should still handle no events");
    world.automatic = true;
    world.settle();
    assert_eq!((world.fence("a"), world.fence("b")), (None, Some(2)));
    assert_eq!(world.history.handled(world.worker.boot.generation, &task), [1]);
}

/// A node must remember a declined offer after the worker disconnects, because a duplicate can arrive when
/// the node next claims the worker.
#[test]
fn a_copy_of_an_offer_that_was_declined_is_declined_after_the_worker_has_left_and_come() {
    let mut crowd = Crowd::new(0);
    crowd.set_view(|view| view.acting = Some("b"));
    crowd.attach(1);
    let offer = Offer {
        worker: node("w001"),
        generation: Generation::from_u64(1),
        fence: Fence(1),
        number: 1,
        valid_ms: 10_000,
        token: Bytes::new(),
        states: Vec::new(),
    };
    let declines = |crowd: &mut Crowd| {
        crowd.core.handle_offer(crowd.now, node("b"), offer.clone());
        crowd.events().iter().any(|event| matches!(event, ControlEvent::Decline { .. }))
    };
    assert!(declines(&mut crowd), "a is not the acting owner");
    crowd.lose(1, false);
    crowd.set_view(|view| view.acting = Some("a"));
    let boot = Boot { node: node("w001"), generation: Generation::from_u64(1) };
    crowd.core.handle_link(crowd.now, WorkerLink { link: LinkNumber(9), boot, role: Role::Worker });
    assert!(declines(&mut crowd), "the duplicate should be declined");
}
