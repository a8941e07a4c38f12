//! The test fixture: a daemon, a control node that records events, and a worker that runs containers.

use phalanx::{EventContext, EventHandler, NodeId, SystemEntropy, TaskId, WorkerHandle};
use phalanx_drivers::docker::{
    Container, Containers, Docker, Finished, Policy, Run, Said, Stream, load_bytes, run,
};
use test_kit::docker::{Daemon, Engine, IMAGE, archive, image};
use tests::{CLUSTER_NAME, Cluster, soon};
use tokio::sync::watch;

/// The name of the worker that runs containers.
pub(crate) const WORKER: &str = "containers-w";

/// A received event, with its task and sequence number.
type RecordedEvent = (TaskId, u64, Said);

/// An event handler that records the events of all tasks.
#[derive(Clone, Default)]
pub(crate) struct Listener(watch::Sender<Vec<RecordedEvent>>);

impl EventHandler<Docker> for Listener {
    type State = ();

    async fn event(&self, cx: &EventContext, (): &mut (), event: Said) {
        self.0.send_modify(|all| all.push((cx.task.clone(), cx.sequence, event)));
    }
}

impl Listener {
    /// Returns a task's events in order, without duplicates.
    pub(crate) fn events(&self, task: &TaskId) -> Vec<Said> {
        let mut last = 0;
        let mut events = Vec::new();
        for (source, sequence, event) in self.0.borrow().iter() {
            if source == task && *sequence > last {
                last = *sequence;
                events.push(event.clone());
            }
        }
        events
    }

    /// Returns the events of all tasks.
    pub(crate) fn all(&self) -> Vec<Said> {
        self.0.borrow().iter().map(|(_, _, event)| event.clone()).collect()
    }

    /// Waits until a task's events satisfy `holds`, and returns them.
    pub(crate) async fn wait(&self, task: &TaskId, what: &str, holds: impl Fn(&[Said]) -> bool) -> Vec<Said> {
        let mut changes = self.0.subscribe();
        soon(what, async {
            loop {
                changes.borrow_and_update();
                let events = self.events(task);
                if holds(&events) {
                    return events;
                }
                changes.changed().await.unwrap();
            }
        })
        .await
    }

    /// Waits until a container's entire output on `stream` equals `expected`.
    pub(crate) async fn wait_text(&self, container: &Container, stream: Stream, expected: &str) {
        let what = format!("{expected:?} on {stream:?}");
        self.wait(container.task().id(), &what, |events| text(events, stream) == expected).await;
    }
}

/// Returns the concatenated output on `stream` from `events`.
pub(crate) fn text(events: &[Said], stream: Stream) -> String {
    let mut bytes = Vec::new();
    for events in events {
        match events {
            Said::Output(chunk) if chunk.stream == stream => bytes.extend_from_slice(&chunk.bytes),
            _ => {}
        }
    }
    String::from_utf8(bytes).unwrap()
}

/// A daemon, a cluster that uses it, and the events that the cluster has received.
pub(crate) struct Fixture {
    pub(crate) cluster: Cluster,
    pub(crate) listener: Listener,
    pub(crate) daemon: Daemon,
}

impl Fixture {
    /// Starts a fixture with the default policy, and loads the test image.
    pub(crate) async fn start() -> Self {
        Self::start_with(|policy| policy).await
    }

    /// Like [`Self::start`], but lets `configure` extend the policy.
    pub(crate) async fn start_with(configure: impl FnOnce(Policy) -> Policy) -> Self {
        Self::start_on(Engine::Docker, configure).await
    }

    /// Like [`Self::start_with`], but with the given container engine.
    pub(crate) async fn start_on(engine: Engine, configure: impl FnOnce(Policy) -> Policy) -> Self {
        let mut fixture = Self::without_worker_on(engine).await;
        let policy = configure(fixture.policy());
        let name = NodeId::new(WORKER).unwrap();
        let opened = Containers::open(policy, CLUSTER_NAME, &name, &SystemEntropy::new()).await;
        let builder = fixture.cluster.worker_builder(WORKER).job::<Docker>(opened.unwrap());
        fixture.cluster.adopt_worker(builder.start().await.unwrap());
        fixture.cluster.formed().await;
        fixture.load_image().await;
        fixture
    }

    /// Starts only a daemon and a control node.
    pub(crate) async fn without_worker() -> Self {
        Self::without_worker_on(Engine::Docker).await
    }

    async fn without_worker_on(engine: Engine) -> Self {
        let daemon = Daemon::start(engine).await.unwrap();
        let mut cluster = Cluster::start(&[], &[]).await;
        let listener = Listener::default();
        let control = cluster.control_builder("containers-c").events::<Docker>(listener.clone());
        cluster.adopt_control(control.start().await.unwrap());
        cluster.control_nodes_formed().await;
        Self { cluster, listener, daemon }
    }

    /// Returns the default policy, which allows running the test image and loading archives.
    pub(crate) fn policy(&self) -> Policy {
        Policy::new(self.daemon.socket()).allow_image("busybox").allow_archives(64 << 20)
    }

    /// Returns a handle to the worker.
    pub(crate) fn worker(&self) -> WorkerHandle {
        self.cluster.controls().next().unwrap().worker(NodeId::new(WORKER).unwrap())
    }

    /// Loads the test image on the worker.
    pub(crate) async fn load_image(&self) {
        let archive = archive(&image("first"), &[IMAGE]);
        let loaded = soon("the image is loaded", load_bytes(&self.worker(), archive)).await.unwrap();
        assert_eq!(loaded, [format!("docker.io/library/{IMAGE}")]);
    }

    /// Starts a container on the worker.
    pub(crate) async fn run(&self, container: Run) -> Container {
        soon("a container starts", run(&self.worker(), container)).await.unwrap()
    }

    /// Starts a container that runs a shell script.
    pub(crate) async fn shell(&self, script: &str) -> Container {
        self.run(shell(script)).await
    }

    /// Waits until the container has printed `ready`.
    pub(crate) async fn ready(&self, container: &Container) {
        self.listener.wait_text(container, Stream::Stdout, "ready\n").await;
    }

    /// Runs a container until it exits.
    pub(crate) async fn finish(&self, container: Run) -> Finished {
        let container = self.run(container).await;
        soon("the container exits", container.finished()).await.unwrap()
    }

    /// Asserts that no container is left, and shuts the cluster down.
    pub(crate) async fn shutdown(self) {
        assert_eq!(self.daemon.containers(), Vec::<String>::new());
        self.cluster.shutdown().await;
    }
}

/// Returns a request to run a shell script in the test image.
pub(crate) fn shell(script: &str) -> Run {
    Run::new(IMAGE).command(["sh", "-c", script])
}

/// A script that prints `ready`, and on SIGTERM or SIGUSR1 prints `caught` and exits with 5.
pub(crate) const TRAPS_SIGNALS: &str =
    "trap 'echo caught; exit 5' TERM USR1; echo ready; while :; do sleep 0.05; done";

/// A script that prints `ready` and ignores SIGTERM.
pub(crate) const IGNORES_SIGTERM: &str = "trap '' TERM; echo ready; while :; do sleep 0.05; done";
