//! A worker and its assigned owner are both alive, but cannot reach each other.

use std::time::Duration;

use tests::{Question, Story, until, within};

use crate::{Blow, Stage, WORKER};

/// The control node that the ring assigns to the worker. It depends only on the nodes' names.
const OWNER: &str = "control-2";

/// How long to wait for the worker to return to its owner. A cancelled handover is retried after 40 seconds.
const GIVEN_BACK: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread")]
async fn another_control_node_stands_in_for_one_that_a_worker_cannot_reach_and_gives_it_back() {
    let mut stage = Stage::start(&[WORKER]).await;
    let is_home = async |stage: &Stage| stage.owner(WORKER).await.0 == OWNER;
    until("the worker is on its assigned owner", async || is_home(&stage).await).await;
    let worker = stage.worker(WORKER).await;
    stage.strike(WORKER, Blow::LinkCut).await;
    for round in 0..3 {
        assert_eq!(worker.request::<Story>(Question::Add(2, 40 + round)).await, Ok(42 + round));
    }
    stage.mend().await;
    let given_back = async {
        while !is_home(&stage).await {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    within(GIVEN_BACK, "the worker returns to its assigned owner", given_back).await;
    assert_eq!(worker.request::<Story>(Question::Add(20, 22)).await, Ok(42));
}
