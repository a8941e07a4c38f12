//! Tests the handover token, which proves to a worker that its owner has released it, and every condition
//! that invalidates one.

use bytes::Bytes;
use phalanx_base::{Fence, Generation, Lane, RosterVersion};
use phalanx_jobs::wire::{Attach, CursorsDigest, HandoverToken, Message, Nack, TaskId};
use phalanx_jobs::{CLAIM_RETRY, GIVING_PAUSE, GIVING_STEP_MAX, LinkNumber, OFFER_MARGIN, OFFER_RETRY};

use crate::common::{To, World, bytes, node, start};

/// Returns a test world in which one event has been handled and control node `a` has offered to hand the
/// worker over to `b`. The offer has not been delivered yet.
fn offered() -> (World, LinkNumber, HandoverToken) {
    let mut world = World::attached();
    let task = TaskId(world.call("a", start()));
    world.settle();
    world.emit(&task, bytes("1"));
    world.settle();
    let link = world.connect("b");
    world.automatic = false;
    world.settle();
    world.set_view("a", |view| (view.acting, view.leaving) = (Some("b"), true));
    world.set_view("b", |view| view.acting = Some("b"));
    while world.deliver(link, To::Worker, Lane::Control) || world.deliver(link, To::Control, Lane::Control) {}
    assert!(world.deliver_peer_message("a", "b"), "b requests the worker");
    let Some(Message::Offer(offer)) = world.peer_messages[&("b", "a")].front() else {
        panic!("{:?}", world.peer_messages)
    };
    let token = HandoverToken::decode(&offer.token).expect("the offer should contain a valid token");
    (world, link, token)
}

/// Sends the worker an ownership claim on `link`, with `token` as the handover token. Returns the worker's
/// refusal, or `None` if it grants the claim.
fn refusal(world: &mut World, link: LinkNumber, token: Bytes) -> Option<Nack> {
    let attach = Attach {
        roster: RosterVersion(1),
        last_fence: Fence(0),
        sees_down: None,
        handover_token: Some(token),
        standbys: Vec::new(),
    };
    let frame = Message::from(attach).to_frame();
    let now = world.now;
    let core = &mut world.worker.core;
    core.handle_frame(now, link, Lane::Control, &frame).expect("a claim should be admitted at any time");
    let sent = std::iter::from_fn(|| core.poll_transmit())
        .filter(|transmit| transmit.link == link)
        .map(|transmit| Message::from_frame(&transmit.frame).expect("a core should send valid messages"));
    match sent.collect::<Vec<_>>().swap_remove(0) {
        Message::Nack(nack) => Some(nack),
        Message::Attached(_) => None,
        other => panic!("{other:?} is not a response to a claim"),
    }
}

#[test]
fn token_is_refused_unless_every_field_matches() {
    let (mut world, link, valid) = offered();
    assert_eq!(valid.worker, node("w"));
    assert_eq!((valid.generation, valid.fence), (world.worker.boot.generation, Fence(1)));
    assert_eq!(valid.receiver, node("b"));
    type Change = fn(&mut HandoverToken);
    let changes: [(&str, Change); 7] = [
        ("for another worker", |token| token.worker = node("v")),
        ("for another boot", |token| token.generation = Generation::from_u64(2)),
        ("with an earlier fence", |token| token.fence = Fence(0)),
        ("with a fence that was never issued", |token| token.fence = Fence(2)),
        ("for another receiver", |token| token.receiver = node("c")),
        ("for the owner itself", |token| token.receiver = node("a")),
        ("with other cursors", |token| token.cursors = CursorsDigest::of(0, [])),
    ];
    for (what, change) in changes {
        let mut token = valid.clone();
        change(&mut token);
        let refused = refusal(&mut world, link, token.encode());
        assert_eq!(
            refused,
            Some(Nack { present: node("a"), fence: Fence(1) }),
            "a token {what} should be refused"
        );
    }
    for malformed in [Bytes::new(), valid.encode().slice(1..), bytes("a token")] {
        assert!(refusal(&mut world, link, malformed).is_some());
    }
    // The refused tokens have not invalidated the real one.
    assert_eq!(refusal(&mut world, link, valid.encode()), None);
    assert_eq!(world.worker.core.owner(), Some(&node("b")));
    assert!(refusal(&mut world, link, valid.encode()).is_some(), "a token should be usable only once");
}

#[test]
fn token_from_another_claimant_is_refused() {
    let (mut world, _, token) = offered();
    // Even the owner `a`, on its own link, cannot use a token that names `b`.
    let own = world.links_of("a")[0];
    assert!(refusal(&mut world, own, token.encode()).is_some());
}

#[test]
fn token_of_an_earlier_boot_is_refused() {
    let (mut world, _, token) = offered();
    world.restart_worker();
    // Give the restarted worker an owner with the same fence (ownership number) as in the token. The token
    // must still be refused.
    world.set_view("b", |view| view.acting = Some("a"));
    world.set_view("a", |view| (view.acting, view.leaving) = (Some("a"), false));
    world.peer_messages.clear();
    world.connect("a");
    let link = world.connect("b");
    world.settle();
    assert_eq!(world.fence("a"), Some(1));
    assert!(refusal(&mut world, link, token.encode()).is_some());
}

#[test]
fn offer_for_an_earlier_boot_is_declined_with_its_states() {
    let (mut world, ..) = offered();
    world.restart_worker();
    world.connect("b");
    assert!(world.deliver_peer_message("b", "a"), "the offer for the previous boot arrives");
    assert!(
        matches!(world.peer_messages[&("a", "b")].back(), Some(Message::Declined(_))),
        "{:?}",
        world.peer_messages
    );
    world.automatic = true;
    world.settle();
    // `b` claims the unowned worker, and its handlers start without a state.
    assert_eq!(world.fence("b"), Some(1));
    let task = TaskId(world.call("b", start()));
    world.settle();
    world.emit(&task, bytes("1"));
    world.settle();
    let restored = world.control("b").dispatched.last().and_then(|batch| batch.restore.clone());
    assert_eq!(restored, None, "no state should be restored from another boot");
}

#[test]
fn expired_offer_is_not_used_and_is_made_again() {
    let mut world = World::attached();
    world.automatic = false;
    let task = TaskId(world.call("a", start()));
    world.settle();
    world.emit(&task, bytes("1"));
    world.settle();
    world.set_view("a", |view| (view.acting, view.leaving) = (Some("b"), true));
    world.set_view("b", |view| view.acting = Some("b"));
    let link = world.connect("b");
    world.settle();
    // Delay the acknowledgement of the handled event, so that the worker refuses the token.
    let held = world.links_of("a")[0];
    world.handle_one("a");
    let ack = world.wires.get_mut(&held).unwrap().lanes.remove(&(To::Worker, Lane::Control)).unwrap();
    world.settle();
    let mut claims = Vec::new();
    let offered_at = world.now;
    while world.now < offered_at + GIVING_STEP_MAX - OFFER_RETRY {
        world.jump(OFFER_RETRY);
        let claimed = world.wires[&link].lanes.get(&(To::Worker, Lane::Control)).and_then(|lane| lane.back());
        if let Some(Ok(Message::Attach(attach))) = claimed.map(Message::from_frame) {
            claims.push((world.now - offered_at, attach.handover_token.is_some()));
        }
        world.settle();
    }
    let valid = GIVING_STEP_MAX - OFFER_MARGIN;
    assert_eq!(claims[0], (OFFER_RETRY, true), "the claim should be retried soon");
    assert!(claims.iter().all(|(after, bears_token)| *bears_token == (*after < valid)), "{claims:?}");
    assert!(
        claims.last().is_some_and(|(after, _)| *after > valid + CLAIM_RETRY),
        "claims should continue without the token"
    );
    world.wires.get_mut(&held).unwrap().lanes.insert((To::Worker, Lane::Control), ack);
    world.automatic = true;
    world.settle();
    assert_eq!(world.fence("a"), Some(1));
    world.advance(GIVING_STEP_MAX + GIVING_PAUSE);
    assert_eq!((world.fence("a"), world.fence("b")), (None, Some(2)));
    assert_eq!(world.history.handled(world.worker.boot.generation, &task), [1]);
    assert_eq!(world.control("b").redelivered, 0);
}
