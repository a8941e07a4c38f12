//! Tests the addition of missing copies, and the deletion of surplus ones.

use futures_util::future::join;

use super::*;
use crate::store::audit::copies::Outcome;
use crate::store::disk::Concern;

#[tokio::test(start_paused = true)]
async fn copies_return_to_three_after_a_missed_write_a_replaced_node_and_an_outage() {
    let (world, mut nodes) = cluster(4);
    let (bytes, hash) = chunk(1, 5_000);
    world.hung.lock().unwrap().insert(nodes[2].me.clone());
    nodes[3].put(BATCH, bytes).await.unwrap();
    pass(60).await;
    assert!(nodes[3].local.signals.unsent.borrow().contains(&(BATCH, Concern::Copies)));

    world.hung.lock().unwrap().clear();
    nodes[0] = world.start(nodes[0].me.clone(), memory(), true);
    repair(&nodes[3], BATCH).await;
    assert_eq!(holders(&nodes, hash).await, [0, 1, 2]);

    world.kill(&nodes[1]);
    repair(&nodes[0], BATCH).await;
    assert_eq!(holders(&nodes, hash).await, [0, 1, 2, 3]);

    world.dead.lock().unwrap().clear();
    repair(&nodes[0], BATCH).await;
    assert_eq!(holders(&nodes, hash).await, [0, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn node_that_cannot_list_its_chunks_is_repaired() {
    let (world, nodes) = cluster(3);
    let (bytes, hash) = chunk(1, 10);
    world.is_old.store(true, SeqCst);
    nodes[0].local.disk.put(BATCH, Some(0), bytes, true).await.unwrap();

    repair(&nodes[0], BATCH).await;
    assert_eq!(holders(&nodes, hash).await, [0, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn surplus_stays_while_it_is_unconfirmed_or_another_repair_relies_on_it() {
    let (world, nodes) = cluster(4);
    let (bytes, hash) = chunk(1, 10);
    *world.byte_time.lock().await = Duration::from_micros(100);
    for node in &nodes {
        node.local.disk.put(BATCH, Some(0), bytes.clone(), true).await.unwrap();
    }
    let trim = async |surplus: usize, is_confirmed| {
        let mut repair = Repair::new(&nodes[0], BATCH, nodes[0].sites());
        let mut chunks = repair.list(None).await.chunks;
        repair.sites.iter_mut().for_each(|site| site.is_volatile = site.node == nodes[surplus].me);
        repair.trim(&mut chunks, surplus as u64, ready(is_confirmed)).await;
    };

    trim(1, false).await;
    assert_eq!(holders(&nodes, hash).await.len(), 4);
    join(trim(1, true), trim(2, true)).await;
    assert!(holders(&nodes, hash).await.len() >= 3);
}

#[tokio::test(start_paused = true)]
async fn one_tight_disk_is_no_shortage() {
    let (world, nodes) = cluster(3);
    let shortages = nodes[0].shortages.subscribe();
    tokio::spawn(nodes[0].clone().watch_space());

    for is_shortage in [false, true] {
        pass(5).await;
        nodes[0].local.signals.scarcity.send_replace(());
        pass(5).await;
        assert_eq!(shortages.has_changed().unwrap(), is_shortage);
        world.fill_disk(&nodes[1]);
    }
}

#[tokio::test(start_paused = true)]
async fn hung_node_hardly_delays_a_submission() {
    let (world, nodes) = cluster(3);
    world.hung.lock().unwrap().insert(nodes[2].me.clone());

    let started = Instant::now();
    assert!(!nodes[0].was_used(BATCH).await);
    assert_eq!(nodes[0].link(BATCH, vec![BatchId(8)], vec![[0; 32]]).await, [[0; 32]]);
    assert!(started.elapsed() < Duration::from_millis(300));
}

#[tokio::test(start_paused = true)]
async fn short_holder_is_repaired_again_only_if_a_node_can_take_a_copy() {
    for (count, has_work) in [(3, false), (4, true)] {
        let (world, nodes) = cluster(count);
        nodes[0].put(BATCH, chunk(1, 10).0).await.unwrap();
        pass(1).await;
        world.kill(&nodes[2]);

        let mut repair = Repair::new(&nodes[0], BATCH, nodes[0].sites());
        let chunks = repair.list(None).await.chunks;
        assert_eq!(Outcome::of(&repair, &chunks), Outcome { is_short: true, has_work });
    }
}
