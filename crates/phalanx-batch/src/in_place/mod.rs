//! A worker's part in a batch that reads and writes its files on a shared file system.
//!
//! An [`attempt`] leaves its outputs in a hidden [`store`] below the output directory, and reports handles. Once a result is
//! recorded, a control node sends it to one worker's [`session`], which gives the files their names. So the files of a
//! losing attempt never appear. Any worker can repeat a session from the start.

mod attempt;
mod markers;
mod protocol;
mod session;
mod store;
mod user;

use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Entropy, Spawn, fields};
use phalanx_jobs::items::{BatchId, Launcher};
use tokio::sync::oneshot;

pub use self::attempt::origin_of;
pub(crate) use self::attempt::{check_inputs, run_attempt};
use self::markers::SeenMarkers;
pub(crate) use self::protocol::{Call, Problem, Request, Response, SavedOutput, SessionRequest, Synced};
use self::session::SessionHandle;
pub(crate) use self::store::SharedStore;
use crate::in_place_model::InPlace;

/// The sessions of one worker, by their batch or pipeline.
pub(crate) struct Sessions {
    sessions: SortedMap<BatchId, SessionHandle>,
    entropy: Arc<dyn Entropy>,
    markers: SeenMarkers,
    spawn: Arc<dyn Spawn>,
}

/// The sender of the encoded `Result<Response, Problem>`.
struct Reply(oneshot::Sender<Bytes>);

impl Reply {
    fn send(self, response: &Result<Response, Problem>) {
        // A caller that has given up starts a new session.
        let _ = self.0.send(fields::encode(response).unwrap_or_default().into());
    }
}

impl Sessions {
    pub(crate) fn new(entropy: Arc<dyn Entropy>, spawn: Arc<dyn Spawn>) -> Self {
        Self { sessions: SortedMap::new(), entropy, markers: SeenMarkers::default(), spawn }
    }

    /// Opens the store of a batch or pipeline, or returns why this worker cannot use it.
    pub(crate) fn open_store(
        &self,
        settings: InPlace,
        group: BatchId,
        launcher: &dyn Launcher,
    ) -> Result<SharedStore, String> {
        SharedStore::open(settings, group, launcher, self.entropy.clone(), self.markers.clone())
    }

    /// Starts to serve a control node's call. `launcher` belongs to the batch's class.
    pub(crate) fn serve(
        &mut self,
        call: Call,
        launcher: Option<Arc<dyn Launcher>>,
        reply: oneshot::Sender<Bytes>,
    ) {
        let Call { group, settings, request, .. } = call;
        let reply = Reply(reply);
        self.sessions.retain(|_, session| !session.has_ended());

        let entropy = self.entropy.clone();
        let markers = self.markers.clone();
        let open_store = move || {
            let launcher = launcher.ok_or("the worker does not run the batch's class")?;
            SharedStore::open(settings, group, &*launcher, entropy, markers)
        };
        match request {
            Request::Open { session, output } => {
                self.sessions.insert(group, SessionHandle::start(session, output, open_store, reply));
            }
            Request::Session(session, request) => {
                match self.sessions.get(&group).filter(|it| it.id == session) {
                    Some(handle) => handle.send(request, reply),
                    None => reply.send(&Err(session::ENDED.to_owned().into())),
                }
            }
            Request::Adopt(files) => self.spawn.spawn_blocking(Box::new(move || {
                let adopted = open_store().and_then(|store| store.adopt(&files));
                reply.send(&adopted.map(Response::Adopted).map_err(Problem::from));
            })),
            Request::Clean { removes_marker } => {
                self.sessions.remove(&group);
                self.spawn.spawn_blocking(Box::new(move || {
                    let removed = open_store().and_then(|store| store.remove(removes_marker));
                    reply.send(&removed.map(|()| Response::Done).map_err(Problem::from));
                }));
            }
        }
    }
}
