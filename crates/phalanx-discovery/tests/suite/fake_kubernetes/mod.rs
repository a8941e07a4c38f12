//! A fake Kubernetes API server, because a real one is too heavy for a test. It follows the API reference:
//! HTTPS with its own CA, bearer tokens, lists with label selectors and pagination, watches with resource
//! versions and bookmarks, and `Status` objects for errors. Tests can inject faults.

mod server;
mod store;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use phalanx_discovery::Kubernetes;
use serde_json::Value;
use tempfile::TempDir;
use test_kit::poll_async;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::certificates::Authority;

pub(crate) use store::Store;

/// The type of a request to the fake API server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    /// A request for one page of a list.
    List,
    /// A request to start a watch.
    Watch,
}

/// A fault to inject into the handling of one request.
#[derive(Debug, Clone)]
pub(crate) enum Fault {
    /// Respond with a `Status` object for this code, and an optional `Retry-After` in seconds.
    Status(u16, Option<u64>),
    /// Respond with this status and a proxy's HTML error page.
    ProxyPage(u16),
    /// Read the request but never respond.
    BlackHole,
    /// Close the connection without responding.
    Cut,
    /// Send the headers and part of the body, and then close the connection.
    HalfBody,
    /// Respond with status 200 and this body.
    Body(String),
    /// Respond with status 200 and a line that never ends.
    EndlessLine,
    /// Start a watch with an `ERROR` event that has this code.
    ErrorEvent(u16),
}

/// A request that the fake API server received.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) verb: Verb,
    pub(crate) path: String,
    pub(crate) query: BTreeMap<String, String>,
    pub(crate) token: String,
}

/// The state shared between the fake server's tasks and the test.
pub(crate) struct Shared {
    state: Mutex<State>,
    /// A counter of object changes, which wakes the watches.
    changes: watch::Sender<u64>,
    /// A counter of forced disconnects. Incrementing it ends all active watches.
    cuts: watch::Sender<u64>,
    /// The number of bytes sent to clients for `Fault::EndlessLine`.
    endless_bytes: watch::Sender<u64>,
}

/// The fake server's objects, settings and request log.
pub(crate) struct State {
    pub(crate) store: Store,
    pub(crate) tokens: BTreeSet<String>,
    pub(crate) faults: VecDeque<(Verb, Fault)>,
    pub(crate) requests: Vec<Request>,
    /// The number of TLS sessions that were established.
    pub(crate) sessions: usize,
    /// The namespace of all objects. Other namespaces are empty.
    pub(crate) namespace: String,
    /// Whether a watch from an expired version fails with an `ERROR` event instead of an HTTP 410.
    pub(crate) gone_as_event: bool,
}

/// A running fake Kubernetes API server, which stops on drop.
pub(crate) struct FakeKubernetes {
    pub(crate) port: u16,
    directory: TempDir,
    shared: Arc<Shared>,
    server: JoinHandle<()>,
}

impl Drop for FakeKubernetes {
    fn drop(&mut self) {
        self.server.abort();
    }
}

impl Shared {
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }
}

impl FakeKubernetes {
    /// Starts a fake server on a free port that accepts the token `first`.
    pub(crate) async fn start() -> Self {
        let authority = Authority::new();
        let directory = TempDir::new().unwrap();
        std::fs::write(directory.path().join("ca.crt"), authority.pem()).unwrap();
        let state = State {
            store: Store::default(),
            tokens: BTreeSet::from(["first".to_owned()]),
            faults: VecDeque::new(),
            requests: Vec::new(),
            sessions: 0,
            namespace: "prod".to_owned(),
            gone_as_event: true,
        };
        let count = || watch::Sender::new(0);
        let shared =
            Shared { state: Mutex::new(state), changes: count(), cuts: count(), endless_bytes: count() };
        let shared = Arc::new(shared);
        let (port, server) = server::start(shared.clone(), &authority).await;
        let fake = Self { port, directory, shared, server };
        fake.write_token("first");
        fake
    }

    /// Returns the path of the CA certificate file.
    pub(crate) fn ca_file(&self) -> PathBuf {
        self.directory.path().join("ca.crt")
    }

    /// Returns the path of the client's token file.
    pub(crate) fn token_file(&self) -> PathBuf {
        self.directory.path().join("token")
    }

    /// Replaces the token in the client's token file.
    pub(crate) fn write_token(&self, token: &str) {
        std::fs::write(self.token_file(), format!("{token}\n")).unwrap();
    }

    /// Makes the server accept only this token.
    pub(crate) fn accept_only(&self, token: &str) {
        self.state().tokens = BTreeSet::from([token.to_owned()]);
    }

    /// Configures `strategy` to use this server and the namespace `prod`.
    pub(crate) fn configure(&self, strategy: Kubernetes) -> Kubernetes {
        strategy
            .server(&format!("https://127.0.0.1:{}", self.port))
            .unwrap()
            .namespace("prod")
            .unwrap()
            .ca_file(self.ca_file())
            .token_file(self.token_file())
            .request_time_max(Duration::from_secs(2))
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state()
    }

    /// Creates or replaces an object of the resource `plural`: `endpointslices` or `pods`.
    pub(crate) fn put(&self, plural: &str, object: Value) {
        self.state().store.put(plural, object);
        self.shared.changes.send_modify(|count| *count += 1);
    }

    /// Deletes an object and wakes the watches.
    pub(crate) fn delete(&self, plural: &str, name: &str) {
        self.state().store.delete(plural, name);
        self.shared.changes.send_modify(|count| *count += 1);
    }

    /// Advances the resource version without changing an object, so that watches receive a bookmark.
    pub(crate) fn bookmark(&self) {
        self.state().store.advance();
        self.shared.changes.send_modify(|count| *count += 1);
    }

    /// Injects `fault` into the next request of type `verb`.
    pub(crate) fn fail(&self, verb: Verb, fault: Fault) {
        self.state().faults.push_back((verb, fault));
    }

    /// Disconnects all active watches.
    pub(crate) fn cut_watches(&self) {
        self.shared.cuts.send_modify(|count| *count += 1);
    }

    /// Returns the number of bytes sent to clients for `Fault::EndlessLine`.
    pub(crate) fn endless_bytes(&self) -> u64 {
        *self.shared.endless_bytes.borrow()
    }

    /// Returns the received requests of type `verb`.
    pub(crate) fn requests(&self, verb: Verb) -> Vec<Request> {
        self.state().requests.iter().filter(|request| request.verb == verb).cloned().collect()
    }

    /// Waits until the server has received `count` requests of type `verb`.
    pub(crate) async fn wait_for(&self, verb: Verb, count: usize) {
        let check = async || match self.requests(verb) {
            requests if requests.len() >= count => Ok(()),
            requests => Err(format!("{requests:?}")),
        };
        poll_async(Duration::from_secs(20), &format!("{count} {verb:?} requests arrive"), check)
            .await
            .unwrap();
    }
}
