//! Sequences of events, most of them random.

use std::time::Duration;

use tokio::time::sleep;

use super::fixture::{Event, Fixture, Shape};

/// Applies an event that destroys no disk, and waits for a random time.
async fn disturb(fixture: &mut Fixture) {
    let (random, nodes) = (&mut fixture.random, fixture.shape.nodes());
    let (node, group) = (random.usize(nodes.clone()), nodes.filter(|_| random.bool()).collect());
    let event = match random.u8(..10) {
        0 => Event::Stop(vec![node]),
        1 => Event::Stop(group),
        2 => Event::Crash(node),
        3 => Event::Hang(node),
        4 | 5 => Event::Cut(group),
        _ => Event::Start(node),
    };
    let longest_ms = [50, 3_000, 15_000][random.usize(..3)];
    fixture.apply(event).await;
    sleep(Duration::from_millis(fixture.random.u64(..longest_ms))).await;
    fixture.back_up(node);
}

fn restore(fixture: &mut Fixture, node: usize) -> Event {
    Event::Restore(node, fixture.random.usize(..fixture.backups[&node].len()))
}

async fn assert_heals_without_loss(fixture: &mut Fixture) {
    fixture.heal().await;
    assert_eq!(fixture.operate().await, []);
    assert_eq!(fixture.missing().await, [].into());
}

/// Events within the guarantee lose no write, and need no operator.
async fn guarantee(mut fixture: Fixture) {
    let shape = fixture.shape;
    assert_heals_without_loss(&mut fixture).await;
    shape.nodes().for_each(|node| fixture.back_up(node));
    let losses: Vec<_> = (0..(shape.durable - 1) / 2).map(|_| fixture.random.usize(..12)).collect();
    for step in 0..12 {
        if losses.contains(&step) {
            let node = fixture.random.usize(1..=shape.durable);
            fixture.apply(Event::Reinstall(node)).await;
            fixture.apply(Event::Start(node)).await;
        }
        disturb(&mut fixture).await;
    }
    assert_heals_without_loss(&mut fixture).await;
    if shape.durable >= 3 {
        let node = fixture.random.usize(1..=shape.durable);
        let event = restore(&mut fixture, node);
        fixture.apply(event).await;
        fixture.converge(&shape.nodes().filter(|other| *other != node).collect::<Vec<_>>()).await.unwrap();
        assert_heals_without_loss(&mut fixture).await;
    }
}

/// After any events, writes resume, and every write that is left on some disk is kept or saved.
async fn no_silent_loss(mut fixture: Fixture) {
    let shape = fixture.shape;
    shape.nodes().for_each(|node| fixture.back_up(node));
    assert_heals_without_loss(&mut fixture).await;
    for _ in 0..12 {
        disturb(&mut fixture).await;
        let node = fixture.random.usize(1..=shape.durable);
        let (node, event) = match fixture.random.u8(..16) {
            0 => (node, Event::Reinstall(node)),
            // The first node was the only voter at that time, so it starts a second history.
            1 => (1, Event::Restore(1, 0)),
            2 | 3 => (node, restore(&mut fixture, node)),
            _ => continue,
        };
        if fixture.random.bool() {
            fixture.apply(Event::Cut(vec![node])).await;
        }
        fixture.apply(event).await;
        fixture.apply(Event::Start(node)).await;
    }
    fixture.heal().await;
    fixture.operate().await;
    let missing = fixture.missing().await;
    fixture.assert_saved(&missing.into_iter().filter(|key| fixture.has_survived(key)).collect());
}

#[test]
fn two_voters_write_while_the_leader_hangs_and_after_all_have_stopped() {
    let shape = Shape { durable: 3, in_memory: 0, is_strict: true };
    shape.sim().run(async |cluster| {
        let mut fixture = Fixture::new(cluster, shape).await;
        assert_heals_without_loss(&mut fixture).await;
        assert_eq!(fixture.status(2).leader.unwrap().as_str(), "control-1");
        fixture.apply(Event::Hang(1)).await;
        fixture.converge(&[2, 3]).await.unwrap();
        assert!(fixture.status(1).storage_error.is_some());
        fixture.apply(Event::Start(1)).await;
        for node in shape.nodes() {
            fixture.apply(Event::Stop(vec![node])).await;
        }
        fixture.apply(Event::Start(1)).await;
        fixture.apply(Event::Start(2)).await;
        fixture.converge(&[1, 2]).await.unwrap();
        assert_heals_without_loss(&mut fixture).await;
    });
}

macro_rules! sequences {
    ($($name:ident: $scenario:ident($durable:literal + $in_memory:literal, strict: $is_strict:literal),)*) => {$(
        mod $name {
            use super::*;

            const SHAPE: Shape = Shape { durable: $durable, in_memory: $in_memory, is_strict: $is_strict };

            #[test]
            fn first_seed() {
                SHAPE.sim().run(async |cluster| $scenario(Fixture::new(cluster, SHAPE).await).await);
            }

            #[test]
            #[ignore = "slow: takes about 15 seconds of CPU time"]
            fn more_seeds() {
                let sim = SHAPE.sim().first_seed(2).seeds(9);
                sim.run(async |cluster| $scenario(Fixture::new(cluster, SHAPE).await).await);
            }
        }
    )*};
}

sequences! {
    three_voters_lose_nothing: guarantee(3 + 0, strict: true),
    pair_with_in_memory_node_loses_nothing: guarantee(2 + 1, strict: true),
    strict_three: no_silent_loss(3 + 0, strict: true),
    strict_pair: no_silent_loss(2 + 0, strict: true),
    strict_with_in_memory_node: no_silent_loss(1 + 1, strict: true),
    default_three: no_silent_loss(3 + 0, strict: false),
    default_pair: no_silent_loss(2 + 0, strict: false),
    default_with_in_memory_node: no_silent_loss(2 + 1, strict: false),
}
