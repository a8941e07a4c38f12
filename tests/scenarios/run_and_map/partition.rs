//! A worker that keeps running during a temporary network partition.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use phalanx::seams::{Network, Received, Transmit, UdpSocket, Writable};
use phalanx::{Environment, TokioNetwork};
use tests::within;

use super::*;

/// The real network, with a switch that makes it drop all datagrams.
#[derive(Clone, Default)]
struct CuttableNetwork(Arc<AtomicBool>);

impl Network for CuttableNetwork {
    fn bind(&self, listen: SocketAddr) -> io::Result<Arc<dyn UdpSocket>> {
        Ok(Arc::new(Socket { inner: TokioNetwork.bind(listen)?, is_cut: self.0.clone() }))
    }
}

#[derive(Debug)]
struct Socket {
    inner: Arc<dyn UdpSocket>,
    is_cut: Arc<AtomicBool>,
}

impl UdpSocket for Socket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if self.is_cut.load(Relaxed) { Ok(()) } else { self.inner.try_send(transmit) }
    }

    fn writable(self: Arc<Self>) -> Writable {
        self.inner.clone().writable()
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        received: &mut [Received],
    ) -> Poll<io::Result<usize>> {
        loop {
            let count = ready!(self.inner.poll_recv(cx, buffers, received));
            if count.is_err() || !self.is_cut.load(Relaxed) {
                return Poll::Ready(count);
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn transmit_segments_max(&self) -> usize {
        self.inner.transmit_segments_max()
    }

    fn receive_segments_max(&self) -> usize {
        self.inner.receive_segments_max()
    }
}

impl Fixture {
    async fn add_behind(&mut self, network: &CuttableNetwork, name: &str) {
        let environment = Environment { network: Arc::new(network.clone()), ..Environment::real().unwrap() };
        let worker = self.builder(name).environment(environment).start().await.unwrap();
        self.cluster.adopt_worker(worker);
    }
}

/// The run fails with `TooLate` at its deadline, long before the control node declares the worker dead.
#[tokio::test(flavor = "multi_thread")]
async fn deadline_is_enforced_while_worker_is_unreachable() {
    let (mut fixture, network) = (Fixture::start(&[]).await, CuttableNetwork::default());
    fixture.add_behind(&network, "ant").await;
    fixture.control().wait_for_workers(&fit(), 1).await.unwrap();
    network.0.store(true, Relaxed);
    let run = fixture.control().run::<Square>(Number::new(5)).deadline(Duration::from_millis(300));
    let late = within(Duration::from_secs(6), "the deadline is reported", run.into_future()).await;
    assert!(matches!(late, Err(RunError::TooLate)), "{late:?}");
    network.0.store(false, Relaxed);
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn earlier_attempt_is_stopped_when_its_worker_returns() {
    let mut config = Cluster::config();
    config.jobs.beat_interval = Duration::from_millis(200);
    config.jobs.silence_max = Duration::from_secs(1);
    let mut fixture = Fixture::start_with(config, &[]).await;
    let network = CuttableNetwork::default();
    fixture.add_behind(&network, "ant").await;
    let control = fixture.control().clone();
    control.wait_for_workers(&fit(), 1).await.unwrap();
    let run = control.run::<Square>(Number::new(ENDLESS)).restarts(1).retry_timeout(Duration::ZERO);
    let run = tokio::spawn(run.into_future());
    until("the task runs", async || fixture.start_count(ENDLESS) == 1).await;
    fixture.add("bee").await;
    control.wait_for_workers(&fit(), 2).await.unwrap();

    network.0.store(true, Relaxed);
    until("the task restarts on the other worker", async || fixture.start_count(ENDLESS) == 2).await;
    assert!(fixture.log.0.borrow().stopped.is_empty(), "the first worker should be unreachable");
    network.0.store(false, Relaxed);
    fixture.stopped(ENDLESS).await;
    let stopped: Vec<String> =
        fixture.log.0.borrow().stopped.iter().map(|(_, worker)| worker.to_string()).collect();
    assert_eq!(stopped, ["ant"], "the later attempt should keep running");
    assert!(!run.is_finished());
    run.abort();
    until("the later attempt is stopped too", async || fixture.log.0.borrow().stopped.len() == 2).await;
    fixture.cluster.shutdown().await;
}
