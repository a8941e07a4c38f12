//! Keeps workers, logins and control nodes from following a control node with another history of the cluster state.
//!
//! A *follower* opens one stream on a link, and sends its anchor whenever that changes. The control node answers
//! with a [`Report`], and again whenever the report changes. `judge` is the control node's side.

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::anchor::{Anchor, Verdict};
use phalanx_base::{AddressList, Lane, Role};
use phalanx_jobs::Stream;
use phalanx_jobs::wire::Frame;
use phalanx_transport::{CertificateKind, CloseReason, Link, Login};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::link::release::STATE_SINCE;
use crate::runtime::environment::Environment;
use crate::runtime::store::{Store, StoreError};
use crate::runtime::store_writer::StoreWriter;
use crate::runtime::stored;
use phalanx_adapters::internal::{ANCHOR_FRAME, stream};

/// The close code for a link to a control node that has another history, or none.
pub(crate) const OTHER_HISTORY: u16 = 7;

/// How long each end waits for the first message. A control node first checks the peer's certificate and name.
pub(crate) const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(15);

/// A control node's answer to a follower.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The anchor that was judged. The follower may have replaced it since, over another link.
    pub(crate) anchor: Option<Anchor>,
    pub(crate) verdict: Verdict,
    pub(crate) controls: AddressList,
}

/// A follower's knowledge of its cluster. Workers and logins persist it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bookmark {
    pub(crate) anchor: Option<Anchor>,
    pub(crate) controls: AddressList,
    /// The issue time of the join token or invitation with which a worker last joined.
    joined_unix_ms: Option<u64>,
}

impl Bookmark {
    fn read(store: &dyn Store) -> Result<Self, StoreError> {
        let Some(bytes) = store.read(stored::BOOKMARK)? else { return Ok(Self::default()) };
        postcard::from_bytes(&bytes).map_err(|_| StoreError("a stored record is malformed".into()))
    }
}

/// A follower's bookmark, shared by its links. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Follower {
    pub(crate) bookmark: watch::Sender<Bookmark>,
    /// Persists the bookmark. A control node has no such function, and takes its anchor from its own replica.
    save: Option<Arc<dyn Fn(Vec<u8>) + Send + Sync>>,
    /// Whether this worker has started with a newer join token or invitation, which outdates its stored addresses.
    pub(crate) has_rejoined: bool,
}

impl Follower {
    pub(crate) fn of_login(store: Arc<dyn Store>) -> Result<Self, StoreError> {
        let bookmark = watch::Sender::new(Bookmark::read(store.as_ref())?);
        let save = move |bytes: Vec<u8>| {
            // A login must also work from a read-only directory.
            if let Err(error) = store.write(stored::BOOKMARK, &bytes) {
                tracing::debug!(%error, "cannot store the login's bookmark");
            }
        };
        Ok(Self { bookmark, save: Some(Arc::new(save)), has_rejoined: false })
    }

    pub(crate) fn of_node(
        role: Role,
        environment: &Environment,
        writer: &StoreWriter,
        login: Option<&Login>,
    ) -> Result<Self, StoreError> {
        if role == Role::Control {
            return Ok(Self { bookmark: watch::Sender::default(), save: None, has_rejoined: false });
        }
        let (kept, writer) = (Bookmark::read(environment.store.as_ref())?, writer.clone());
        // A renewed certificate is newer too, but involves no decision of an operator.
        let invitation = login.filter(|login| login.passport().kind == CertificateKind::Invitation);
        let joined_unix_ms = invitation.map(Login::joined_unix_ms);
        let is_newer = joined_unix_ms > kept.joined_unix_ms;
        Ok(Self {
            has_rejoined: is_newer && kept != Bookmark::default(),
            bookmark: watch::Sender::new(if is_newer {
                Bookmark { joined_unix_ms, ..Bookmark::default() }
            } else {
                kept
            }),
            save: Some(Arc::new(move |bytes| writer.put(stored::BOOKMARK, bytes))),
        })
    }

    pub(crate) fn is_anchored(&self) -> bool {
        self.bookmark.borrow().anchor.is_some()
    }

    /// Opens the stream of reports, and returns it with the first verdict. Returns `None` if the link is lost, or
    /// if the control node is too old to send reports. The link then stays open only if the follower may use it.
    pub(crate) async fn subscribe(&self, link: &Link) -> Option<(Reports, Verdict)> {
        if !has_reports(link) {
            if self.is_anchored() {
                let detail = "this control node is too old to belong to the strict cluster; if the cluster was \
                     downgraded, use a new join line or log in again";
                link.close(CloseReason::Application { code: OTHER_HISTORY, detail: detail.to_owned() });
            }
            return None;
        }
        let first = async {
            let (sender, receiver) = link.open(Lane::Request).await.ok()?;
            let mut reports =
                Reports { follower: self.clone(), stream: stream(sender, receiver), sent: None };
            let verdict = reports.next().await?;
            Some((reports, verdict))
        };
        let first = timeout(FIRST_MESSAGE_TIMEOUT, first).await.ok().flatten();
        if first.is_none() {
            close_if_open(link);
        }
        first
    }

    /// Applies a report, unless it is about an outdated anchor. Returns whether it was applied.
    fn apply(&self, report: &Report) -> bool {
        let mut is_current = false;
        self.bookmark.send_if_modified(|bookmark| {
            is_current = bookmark.anchor == report.anchor;
            let (true, Some(save), Verdict::Follow(anchor)) = (is_current, &self.save, report.verdict) else {
                return false;
            };
            let new = Bookmark { anchor, controls: report.controls.clone(), ..*bookmark };
            let has_changed = std::mem::replace(bookmark, new) != *bookmark;
            if has_changed {
                save(encode(bookmark));
            }
            has_changed
        });
        is_current
    }
}

/// The follower's end of the stream. It does not keep the link open.
pub(crate) struct Reports {
    follower: Follower,
    stream: Stream,
    /// The anchor that the control node has, once one was sent.
    sent: Option<Option<Anchor>>,
}

impl Reports {
    /// Returns the next verdict on the follower's current anchor, or `None` once the stream has ended.
    pub(crate) async fn next(&mut self) -> Option<Verdict> {
        let mut bookmark = self.follower.bookmark.subscribe();
        loop {
            let anchor = bookmark.borrow_and_update().anchor;
            if self.sent.replace(anchor) != Some(anchor) {
                send(&mut self.stream, &anchor).await?;
            }
            tokio::select! {
                biased;
                _ = bookmark.changed() => {}
                report = receive::<Report>(&mut self.stream) => {
                    let report = report?;
                    if self.follower.apply(&report) {
                        return Some(report.verdict);
                    }
                }
            }
        }
    }

    /// Keeps the bookmark current until the link ends. The control node itself enforces a later refusal.
    pub(crate) async fn follow(mut self) {
        while self.next().await.is_some() {}
    }
}

/// Returns whether both ends of a link exchange anchors and reports.
pub(crate) fn has_reports(link: &Link) -> bool {
    // A node that imitates an older wire version has not announced its own support.
    link.introduction().knows_anchors && link.wire() >= STATE_SINCE
}

/// Closes a link whose stream of reports has failed. A lost link keeps its reason.
pub(crate) fn close_if_open(link: &Link) {
    if !link.is_closed() {
        link.close(CloseReason::Dropped);
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("numbers and addresses always encode")
}

pub(crate) async fn send(stream: &mut Stream, message: &(impl Serialize + Sync)) -> Option<()> {
    stream.sink.send(&[Frame { kind: ANCHOR_FRAME, body: encode(message).into() }]).await.ok()
}

/// Returns the next message, ignoring fields that a later version has appended. Cancellation safe.
pub(crate) async fn receive<T: DeserializeOwned>(stream: &mut Stream) -> Option<T> {
    let frame = stream.source.next().await.ok()?.filter(|frame| frame.kind == ANCHOR_FRAME)?;
    postcard::from_bytes(&frame.body).ok()
}

#[cfg(test)]
mod tests {
    use phalanx_base::NodeId;
    use phalanx_transport::{Certificate, CertificateKey, Credential, SystemEntropy};

    use super::*;
    use crate::runtime::notice::NoticeRegistry;
    use crate::runtime::spawn::NodeSpawn;

    #[tokio::test]
    async fn only_a_newer_join_line_resets_the_anchor() {
        let (control, key) =
            (Credential::from(crate::testing::secret()), CertificateKey::generate(&SystemEntropy::new()));
        let blank =
            Certificate::of_worker(CertificateKind::Invitation, NodeId::new("w").unwrap(), key.public());
        let signed = control.issue("media", &blank.issued(100, u64::MAX)).unwrap();
        let invitation = Login::new("media", *control.control_public(), signed, key, Vec::new()).unwrap();
        let (environment, anchor) = (Environment::real().unwrap(), postcard::from_bytes(&[1; 5]).unwrap());
        let kept = Bookmark { anchor, joined_unix_ms: Some(100), ..Bookmark::default() };
        environment.store.write(stored::BOOKMARK, &encode(&kept)).unwrap();
        let spawn = Arc::new(NodeSpawn::new(environment.spawn.clone()));
        let writer = StoreWriter::new(&environment, spawn, NoticeRegistry::default());
        for (text, is_reset) in [(invitation.expose(), false), (invitation.expose_joined(101), true)] {
            let follower =
                Follower::of_node(Role::Worker, &environment, &writer, Some(&text.parse().unwrap()));
            assert_eq!(follower.unwrap().is_anchored(), !is_reset);
        }
    }

    #[test]
    fn wire_and_stored_formats_are_stable() {
        assert_eq!(ANCHOR_FRAME, 121);
        assert_eq!(OTHER_HISTORY, 7);

        let (anchor, controls) = (postcard::from_bytes(&[1, 2, 3, 4, 5]).unwrap(), AddressList::default);
        for (verdict, bytes) in
            [(Verdict::Follow(None), &[0, 0][..]), (Verdict::Undecided, &[1]), (Verdict::Refuse, &[2])]
        {
            let report = Report { anchor, verdict, controls: controls() };
            assert_eq!(encode(&report), [&[1, 2, 3, 4, 5], bytes, &[0]].concat());
        }
        let bookmark = Bookmark { anchor, controls: controls(), joined_unix_ms: Some(6) };
        assert_eq!(encode(&bookmark), [1, 2, 3, 4, 5, 0, 1, 6]);
    }
}
