//! Benchmarks a request from caller to handler and back, through both I/O drivers and an in-memory link.
//! Measures the cost of a call without the network.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use phalanx_base::{Boot, Labels, Lane, Role, Spawn, Work};
use phalanx_jobs::wire::Frame;
use phalanx_jobs::{
    Accepted, Carrier, CarrierLost, Config, ControlConfig, ControlService, EventHandlers, FrameSink,
    FrameSource, JobHandlers, LinkNumber, NoDirectory, NoObserver, Stream, WorkerIdentity, WorkerService,
    WorkerSettings, accept, job_class, request_fn,
};
use tokio::runtime::Builder;
use tokio::sync::mpsc;

use crate::{SingleOwner, boot};

job_class! {
    /// A job class that echoes its request.
    struct Load = "load", version 1 {
        request: Bytes => Bytes,
        error: String,
    }
}

/// Starts both ends and returns a closure that makes one call to the worker.
pub(crate) fn end_to_end() -> Box<dyn FnMut()> {
    let runtime = Builder::new_current_thread().enable_time().build().unwrap();
    let _entered = runtime.enter();
    let (control, worker) = (boot("control-1"), boot("worker-1"));
    let spawn: Arc<dyn Spawn> = Arc::new(LocalSpawn(runtime.handle().clone()));
    let mut jobs = JobHandlers::default();
    jobs.register::<Load, _>(request_fn(async |body: Bytes| Ok(body))).unwrap();
    let identity = WorkerIdentity {
        boot: worker.clone(),
        role: Role::Worker,
        labels: Labels::default(),
        classes: jobs.names(),
    };
    let worker_end = WorkerService::start(WorkerSettings {
        identity,
        config: Config::default(),
        jobs,
        spawn: spawn.clone(),
        observer: Arc::new(NoObserver),
        finder: None,
    });
    let service = ControlService::start(ControlConfig {
        boot: control.clone(),
        config: Config::default(),
        shards: 1,
        handlers: EventHandlers::default(),
        owners: Arc::new(SingleOwner(control.node.clone())),
        directory: Arc::new(NoDirectory),
        spawn,
    });
    let to_control = MemoryLink { peer: control, role: Role::Control, acceptor: None };
    let to_control: Arc<dyn Carrier> = Arc::new(to_control);
    let to_worker = MemoryLink {
        peer: worker.clone(),
        role: Role::Worker,
        acceptor: Some((worker_end.clone(), to_control.clone())),
    };
    runtime.block_on(async {
        worker_end.link_up(to_control).await;
        service.link_up(Arc::new(to_worker)).await;
    });
    let (handle, body) = (service.worker(worker.node), Bytes::from_static(&[7; 64]));
    Box::new(move || {
        let answer = runtime.block_on(handle.request::<Load>(body.clone()));
        assert_eq!(answer.unwrap().len(), 64);
    })
}

/// A spawner that runs all work on one thread.
struct LocalSpawn(tokio::runtime::Handle);

impl Spawn for LocalSpawn {
    fn spawn(&self, work: Work) {
        drop(self.0.spawn(work));
    }

    fn spawn_user(&self, work: Work) {
        self.spawn(work);
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }
}

/// One end of an in-memory link. On the control node's end, `acceptor` holds the worker that accepts the
/// opened streams.
struct MemoryLink {
    peer: Boot,
    role: Role,
    acceptor: Option<(WorkerService, Arc<dyn Carrier>)>,
}

impl Carrier for MemoryLink {
    fn id(&self) -> LinkNumber {
        LinkNumber(1)
    }

    fn peer(&self) -> &Boot {
        &self.peer
    }

    fn role(&self) -> Role {
        self.role
    }

    fn wire(&self) -> u16 {
        u16::MAX
    }

    fn open(&self, lane: Lane) -> BoxFuture<'static, Result<Stream, CarrierLost>> {
        let Some((worker, link)) = self.acceptor.clone() else { return Box::pin(ready(Err(CarrierLost))) };
        let ((to, from), (back, answers)) = (mpsc::channel(64), mpsc::channel(64));
        let theirs =
            Stream { sink: Box::new(FrameSender(Some(back))), source: Box::new(FrameReceiver(from)) };
        Box::pin(async move {
            drop(tokio::spawn(async move {
                let spawn = LocalSpawn(tokio::runtime::Handle::current());
                let taken = accept(&link, lane, theirs, &worker, None, &spawn).await;
                assert!(matches!(taken, Accepted::Taken), "the worker refused a stream");
            }));
            Ok(Stream { sink: Box::new(FrameSender(Some(to))), source: Box::new(FrameReceiver(answers)) })
        })
    }

    fn close(&self, why: &str) {
        panic!("the in-memory link was closed: {why}");
    }
}

struct FrameSender(Option<mpsc::Sender<Frame>>);

impl FrameSink for FrameSender {
    fn send<'a>(&'a mut self, frames: &'a [Frame]) -> BoxFuture<'a, Result<(), CarrierLost>> {
        Box::pin(async move {
            let sender = self.0.as_ref().ok_or(CarrierLost)?;
            for frame in frames {
                sender.send(frame.clone()).await.map_err(|_| CarrierLost)?;
            }
            Ok(())
        })
    }

    fn finish(&mut self) {
        self.0 = None;
    }
}

struct FrameReceiver(mpsc::Receiver<Frame>);

impl FrameSource for FrameReceiver {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Frame>, CarrierLost>> {
        Box::pin(async move { Ok(self.0.recv().await) })
    }

    fn ready(&mut self) -> Option<Frame> {
        self.0.try_recv().ok()
    }
}
