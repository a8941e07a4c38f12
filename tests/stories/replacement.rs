//! Every node is shut down and replaced in turn, under a load of requests, tasks, events and transfers.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use futures_util::TryStreamExt;
use futures_util::future::join_all;
use phalanx::{Bytes, NodeId, WorkerHandle};
use phalanx_operator::Client;
use tests::{Meeting, Minutes, first, until};

use crate::stories::fixture::{CONTROLS, Fixture};

/// The workers at the start, and those that replace them.
const WORKERS: [(&str, &str); 2] = [("worker-1", "worker-3"), ("worker-2", "worker-4")];

#[derive(Default)]
struct Load {
    workers: RefCell<Vec<&'static str>>,
    last_number: Cell<u64>,
    /// The numbers of the requests and fetches that have succeeded.
    succeeded: RefCell<BTreeSet<String>>,
    /// The IDs of the tasks whose callers have got a handle.
    started: RefCell<BTreeSet<String>>,
    errors: RefCell<Vec<String>>,
}

impl Load {
    fn number(&self) -> u64 {
        self.last_number.update(|number| number + 1);
        self.last_number.get()
    }

    /// Calls all workers through one control node, until none is left. Reconnects for each round.
    async fn run(&self, socket: &Path) {
        while !self.workers.borrow().is_empty() {
            let connect = async || Client::connect_socket(socket).await.ok()?.calls().await.ok();
            let calls = first("the control node accepts a connection", connect).await;

            let names = self.workers.borrow().clone();
            let workers = names.into_iter().map(|name| calls.worker(NodeId::new(name).unwrap()));
            join_all(workers.map(async |worker| tokio::join!(self.request(&worker), self.meet(&worker))))
                .await;
        }
    }

    async fn request(&self, worker: &WorkerHandle) {
        let number = self.number();
        self.record(number, worker.request::<Meeting>(number).await);
    }

    /// Starts a task, and fetches from it. Every fifth task runs until its worker stops it.
    async fn meet(&self, worker: &WorkerHandle) {
        let number = self.number();
        let task = match worker.start::<Meeting>(if number.is_multiple_of(5) { u64::MAX } else { 20 }).await {
            Ok(task) => task,
            Err(error) => return self.record(number, Err(error)),
        };
        self.started.borrow_mut().insert(task.id().to_string());

        let fetch =
            async { task.fetch(number.to_string()).await?.try_collect::<Vec<Bytes>>().await.map(drop) };
        self.record(number, fetch.await);
    }

    fn record(&self, number: u64, result: Result<(), impl std::fmt::Debug>) {
        match result {
            Ok(()) => _ = self.succeeded.borrow_mut().insert(number.to_string()),
            Err(error) => self.errors.borrow_mut().push(format!("{number}: {error:?}")),
        }
    }

    async fn makes_progress(&self) {
        let target = self.succeeded.borrow().len() + 10;
        until("more calls succeed", async || self.succeeded.borrow().len() >= target).await;
    }
}

async fn replace_every_node(fixture: &mut Fixture, load: &Load) {
    for name in CONTROLS {
        load.makes_progress().await;
        fixture.shut_down(name).await;
        fixture.repair().await;
    }

    for (old, new) in WORKERS {
        fixture.start_worker(new);
        fixture.owner(new).await;
        load.workers.borrow_mut().push(new);
        load.makes_progress().await;

        fixture.shut_down(old).await;
        load.workers.borrow_mut().retain(|name| *name != old);
    }
    load.workers.borrow_mut().clear();
}

#[tokio::test(flavor = "multi_thread")]
async fn replacing_every_node_loses_no_call_event_or_end() {
    let workers = WORKERS.map(|(old, _)| old);
    let mut fixture = Fixture::start(&workers).await;
    let load = Load { workers: RefCell::new(workers.to_vec()), ..Load::default() };

    let sockets = CONTROLS.map(|name| fixture.socket(name));
    tokio::join!(
        join_all(sockets.iter().map(|socket| load.run(socket))),
        replace_every_node(&mut fixture, &load)
    );
    for (_, new) in WORKERS {
        fixture.shut_down(new).await;
    }

    let mut minutes: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for line in std::fs::read_to_string(Minutes::path(fixture.local())).unwrap().lines() {
        let (subject, what) = line.split_once(' ').unwrap();
        minutes.entry(subject.to_owned()).or_default().push(what.to_owned());
    }

    let accepted = |subject: &str| BTreeSet::from_iter(minutes[subject].iter().cloned());
    assert_eq!(accepted("call"), *load.succeeded.borrow(), "{:#?}", load.errors.borrow());
    assert_eq!(accepted("task"), *load.started.borrow(), "{:#?}", load.errors.borrow());

    for task in &minutes["task"] {
        let count = minutes[task].len() - 1;
        let mut expected: Vec<String> = (0..count).map(|event| event.to_string()).collect();
        expected.push(format!("ended with Ok({count}) after {count}"));
        assert_eq!(minutes[task], expected, "{task}");
    }
}
