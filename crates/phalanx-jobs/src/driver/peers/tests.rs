//! Tests of calls forwarded to another control node.

use std::future::pending;

use phalanx_base::{Boot, Generation, Role};
use tokio::time::sleep_until;

use super::*;
use crate::carrier::{CarrierLost, FrameSink, FrameSource, Stream};
use crate::wire::{CallId, TaskId, Verb};

/// A control node that accepts all frames and never responds.
struct Unresponsive(Boot);

struct Ignored;

impl FrameSink for Ignored {
    fn send<'a>(&'a mut self, _: &'a [Frame]) -> BoxFuture<'a, Result<(), CarrierLost>> {
        Box::pin(async { Ok(()) })
    }

    fn finish(&mut self) {}
}

impl FrameSource for Ignored {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Frame>, CarrierLost>> {
        Box::pin(pending())
    }
}

impl Carrier for Unresponsive {
    fn id(&self) -> LinkNumber {
        LinkNumber(1)
    }

    fn peer(&self) -> &Boot {
        &self.0
    }

    fn role(&self) -> Role {
        Role::Control
    }

    fn open(&self, _: Lane) -> BoxFuture<'static, Result<Stream, CarrierLost>> {
        Box::pin(async { Ok(Stream { sink: Box::new(Ignored), source: Box::new(Ignored) }) })
    }

    fn close(&self, _: &str) {}
}

/// A call is forwarded to an unresponsive control node after its deadline has already passed. It must still
/// time out within `DEADLINE_GRACE` of the original deadline.
#[tokio::test(start_paused = true)]
async fn forwarding_after_deadline_does_not_extend_the_wait() {
    let boot = |name| Boot { node: NodeId::new(name).unwrap(), generation: Generation::from_u64(1) };
    let caller = boot("asker");
    let owner = boot("owner");
    let (inputs, inbox) = mpsc::channel(8);
    tokio::spawn(
        Peers::new(
            LocalShards { shards: Arc::new([]), generation: caller.generation, releases: Arc::default() },
            inbox,
        )
        .run(),
    );
    inputs
        .send(Input::Link(Arc::new(Unresponsive(owner.clone()))))
        .await
        .unwrap_or_else(|_| panic!("the peer driver has stopped"));

    let deadline = now();
    sleep_until((deadline + DEADLINE_GRACE / 2).into()).await;
    let forward = Forward {
        worker: NodeId::new("worker").unwrap(),
        id: CallId { caller: caller.clone(), sequence: 2 },
        generation: Generation::from_u64(1),
        remaining_ms: 0,
        verb: Verb::Output { task: TaskId(CallId { caller, sequence: 1 }) },
    };
    let (reply, response) = oneshot::channel();
    let input = Input::Forward { control: owner.node, forward, deadline, reply };
    inputs.send(input).await.unwrap_or_else(|_| panic!("the peer driver has stopped"));
    assert_eq!(response.await, Ok(Outcome::Unknown(Reason::DeadlineExceeded)));
    let late = now() - deadline;
    assert!(
        late <= DEADLINE_GRACE + Duration::from_millis(5),
        "the outcome arrived {late:?} after the deadline"
    );
}
