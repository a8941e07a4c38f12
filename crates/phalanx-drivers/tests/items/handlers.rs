//! Items that are calls of a job class's task handler.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::{NodeId, Spawn, Work};
use phalanx_jobs::items::{Cause, Command, ItemRun};
use phalanx_jobs::wire::ClassId;
use phalanx_jobs::{JobHandlers, TaskContext, job_class, task_fn};

use crate::batch::{Batch, failure};

job_class! { struct Steps = "steps", version 1 { task: u8 => Option<(u64, u32)>, event: u8, error: String } }

struct Threads;

impl Spawn for Threads {
    fn spawn(&self, work: Work) {
        tokio::spawn(work);
    }

    fn spawn_user(&self, work: Work) {
        tokio::spawn(work);
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        tokio::task::spawn_blocking(work);
    }
}

#[tokio::test(start_paused = true)]
async fn every_end_of_a_handler_becomes_a_result() {
    let handler = task_fn(async |cx: TaskContext<Steps>, step: u8| {
        for _ in 0..100 {
            cx.emit(0).await?;
        }
        cx.log("a line").await;
        match step {
            0 => Ok(cx.batch_item()),
            1 => Err("no luck".to_owned()),
            2 => panic!("a bug"),
            3 => cx.refuse().await,
            _ => Ok(cx.recv().await.and(None)),
        }
    });
    let (mut handlers, spawn): (_, Arc<dyn Spawn>) = (JobHandlers::default(), Arc::new(Threads));
    handlers.register::<Steps, _>(handler).unwrap();
    let launcher = |version| {
        handlers.launcher(&ClassId { name: "steps".into(), version }, &NodeId::new("w").unwrap(), &spawn)
    };
    assert!(launcher(2).is_none());
    let batch = Batch { launcher: launcher(1).unwrap(), command: Command::default(), chunks: Arc::default() };
    assert!(batch.launcher.check(&Bytes::new()).is_ok() && batch.launcher.check(&batch.template()).is_err());

    assert_eq!(batch.output([0]).await.as_bytes(), [1, 6, 2]);
    let end = batch.run([1]).await;
    assert_eq!((failure(&end), &*batch.text(&end.log).await), ((Cause::Error, "no luck"), "a line\n"));
    assert_eq!(failure(&batch.run([2]).await), (Cause::Aborted, "the handler panicked: a bug"));
    assert_eq!(failure(&batch.run([3]).await).0, Cause::Aborted);
    assert_eq!(failure(&batch.run("").await).0, Cause::Aborted);
    let waiting = ItemRun { timeout: Some(Duration::from_secs(5)), ..batch.item([4]) };
    assert_eq!(failure(&batch.attempt(waiting).await).0, Cause::Timeout);
}
