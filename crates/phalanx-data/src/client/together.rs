//! Batches writes per replica: writes that arrive while a request is in flight go into the next one.
//! Thousands of writers thus need only one call in flight per replica.

use std::collections::btree_map::Entry as Place;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use phalanx_base::NodeId;
use tokio::sync::oneshot;

use crate::cluster::{Cluster, NoAnswer, ask};
use crate::depot::Written;
use crate::part::PartOf;
use crate::places::Orders;
use crate::wire::{CONTENT_BYTES_MAX, CopyAnswer, CopyError, CopyQuestion, EntrySent, NAMES_MAX};

/// The result of a write at one replica.
pub(super) type Told = Result<Written, NoAnswer>;

/// A replica, identified by its worker and shard.
type To = (NodeId, PartOf);

/// A write that is queued for the next request to its replica.
struct Waiting {
    orders: Orders,
    sent: EntrySent,
    reply: oneshot::Sender<Told>,
}

/// The writes that wait for one replica while a request to it is in flight.
type Line = VecDeque<Waiting>;

/// The write queues of one set's client, one for each replica with a request in flight. Clones share the
/// queues.
#[derive(Clone, Default)]
pub(super) struct Together(Arc<Mutex<BTreeMap<To, Line>>>);

/// Sends one replica's queued writes until the queue is empty. If it is dropped early, the queued writes
/// fail, and the next write starts a new sender.
struct Asking {
    together: Together,
    to: To,
    /// Whether the queue was drained and removed, so that another sender may already have taken over the
    /// replica.
    is_over: bool,
}

/// Returns the bytes that a write adds to a request. The name counts too, since it may be longer than the
/// content.
fn sent_bytes(waiting: &Waiting) -> usize {
    waiting.sent.name.as_str().len() + waiting.sent.content.as_ref().map_or(0, bytes::Bytes::len)
}

impl Together {
    /// Queues the write of an entry to one replica. The entry may be written even if the receiver is dropped.
    pub(super) fn write(
        &self,
        cluster: &Arc<dyn Cluster>,
        to: To,
        orders: Orders,
        sent: EntrySent,
    ) -> oneshot::Receiver<Told> {
        let (reply, told) = oneshot::channel();
        let waiting = Waiting { orders, sent, reply };
        match self.lines().entry(to.clone()) {
            Place::Occupied(line) => {
                let line = line.into_mut();
                line.push_back(waiting);
                // Drop the writes that nobody waits for, since other replicas have acknowledged them. A slow
                // replica gets them through repair.
                if line.iter().map(sent_bytes).sum::<usize>() > CONTENT_BYTES_MAX {
                    line.retain(|waiting| !waiting.reply.is_closed());
                }
                return told;
            }
            Place::Vacant(line) => drop(line.insert(VecDeque::from([waiting]))),
        }
        let (asking, cluster_asked) =
            (Asking { together: self.clone(), to, is_over: false }, cluster.clone());
        cluster.spawn(Box::pin(async move { asking.run(cluster_asked.as_ref()).await }));
        told
    }

    fn lines(&self) -> MutexGuard<'_, BTreeMap<To, Line>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Asking {
    async fn run(mut self, cluster: &dyn Cluster) {
        let (worker, of) = self.to.clone();
        while let Some((orders, entries, replies)) = self.next() {
            let question = CopyQuestion::Write { of: of.clone(), orders, entries };
            let mut told = match ask(cluster, &worker, question).await {
                Ok(CopyAnswer::Written(written)) => Ok(written.into_iter()),
                Ok(_) => Err(NoAnswer::Unexpected),
                Err(error) => Err(error),
            };
            for reply in replies {
                let one = match &mut told {
                    Ok(written) => written.next().ok_or(NoAnswer::Unexpected),
                    Err(error) => Err(error.clone()),
                };
                // A writer that has stopped waiting does not need the result.
                let _ = reply.send(one);
            }
        }
    }

    /// Takes as many queued writes as fit into one request. If there are none, removes the queue and returns
    /// `None`.
    fn next(&mut self) -> Option<(Orders, Vec<EntrySent>, Vec<oneshot::Sender<Told>>)> {
        let mut lines = self.together.lines();
        let line = lines.get_mut(&self.to)?;
        let (mut orders, mut entries, mut replies, mut bytes) =
            (Orders::default(), Vec::new(), Vec::new(), 0);
        while let Some(waiting) = line.front() {
            bytes += sent_bytes(waiting);
            if !entries.is_empty() && (bytes > CONTENT_BYTES_MAX || entries.len() == NAMES_MAX) {
                break;
            }
            let Some(Waiting { orders: known, sent, reply }) = line.pop_front() else { break };
            orders.learn(&known);
            entries.push(sent);
            replies.push(reply);
        }
        if entries.is_empty() {
            lines.remove(&self.to);
            self.is_over = true;
            return None;
        }
        Some((orders, entries, replies))
    }
}

impl Drop for Asking {
    fn drop(&mut self) {
        if !self.is_over {
            self.together.lines().remove(&self.to);
        }
    }
}

/// Waits for the result of a queued write. Fails with `Interrupted` if the batch sender was dropped.
pub(super) async fn told(told: oneshot::Receiver<Told>) -> Told {
    told.await.unwrap_or(Err(NoAnswer::Copy(CopyError::Interrupted)))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::future::BoxFuture;
    use phalanx_jobs::WorkerHandle;

    use super::*;
    use crate::cluster::KnownSet;
    use crate::digest::ObjectDigest;
    use crate::entry::{Entry, What};
    use crate::name::{ObjectName, SetName};
    use crate::stamp::Stamp;

    /// A mock cluster that stores spawned futures and never runs them.
    #[derive(Default)]
    struct Idle(Mutex<Vec<BoxFuture<'static, ()>>>);

    impl Cluster for Idle {
        fn worker(&self, _: &NodeId) -> WorkerHandle {
            unreachable!("the test sends no requests")
        }
        fn set<'a>(&'a self, _: &'a SetName) -> BoxFuture<'a, Result<Option<Arc<KnownSet>>, String>> {
            unreachable!("the test does not look up the set")
        }
        fn now_ms(&self) -> u64 {
            0
        }
        fn lot(&self) -> u64 {
            0
        }
        fn spawn(&self, work: BoxFuture<'static, ()>) {
            self.0.lock().unwrap().push(work);
        }
    }

    fn sent(name: &str, bytes: usize) -> EntrySent {
        let content = Bytes::from(vec![7; bytes]);
        let what = What::Object { bytes: bytes as u64, digest: ObjectDigest::of(&content) };
        let entry = Entry { stamp: Stamp { ms: 1, lot: 1 }, what };
        EntrySent { name: ObjectName::new(name).unwrap(), entry, content: Some(content), arrived: None }
    }

    fn to() -> To {
        let set = SetName::new("photos").unwrap();
        ("w".parse().unwrap(), PartOf::holding(&set, &ObjectName::new("a").unwrap()))
    }

    #[test]
    fn writes_that_come_meanwhile_go_with_the_next_question() {
        let (idle, together) = (Arc::new(Idle::default()), Together::default());
        let cluster: Arc<dyn Cluster> = idle.clone();
        let write = |name: &str| together.write(&cluster, to(), Orders::default(), sent(name, 10 << 10));
        let mut told: Vec<_> = (0..100).map(|number| write(&number.to_string())).collect();
        assert_eq!(idle.0.lock().unwrap().len(), 1, "only one request per replica is in flight");
        let mut asking = Asking { together: together.clone(), to: to(), is_over: false };
        let (_, entries, _) = asking.next().unwrap();
        assert_eq!(entries.len(), 51, "a batch should fill one message");
        // Abandon these writes. They are dropped once the replica is too far behind.
        told.drain(60..);
        assert_eq!(together.lines()[&to()].len(), 49);
        told.extend((100..110).map(|number| write(&number.to_string())));
        assert_eq!(together.lines()[&to()].len(), 9 + 10);
        let names: Vec<_> = asking.next().unwrap().1.iter().map(|sent| sent.name.to_string()).collect();
        assert_eq!((names[0].as_str(), names[9].as_str()), ("51", "100"));
        assert!(asking.next().is_none() && together.lines().is_empty());
    }

    #[test]
    fn long_names_fill_a_message_too() {
        let together = Together::default();
        let cluster: Arc<dyn Cluster> = Arc::new(Idle::default());
        let names = (0..700).map(|number| format!("{number:0>1000}"));
        let told: Vec<_> =
            names.map(|name| together.write(&cluster, to(), Orders::default(), sent(&name, 0))).collect();
        let mut asking = Asking { together, to: to(), is_over: false };
        let counts = [(); 2].map(|()| asking.next().map_or(0, |(_, entries, _)| entries.len()));
        assert_eq!((counts, told.len()), ([524, 176], 700));
    }

    #[tokio::test]
    async fn writers_are_told_when_their_copy_is_asked_no_more() {
        let (idle, together) = (Arc::new(Idle::default()), Together::default());
        let cluster: Arc<dyn Cluster> = idle.clone();
        let first = together.write(&cluster, to(), Orders::default(), sent("a", 1));
        let second = together.write(&cluster, to(), Orders::default(), sent("b", 1));
        idle.0.lock().unwrap().clear();
        for waiting in [first, second] {
            assert_eq!(super::told(waiting).await, Err(NoAnswer::Copy(CopyError::Interrupted)));
        }
        drop(together.write(&cluster, to(), Orders::default(), sent("c", 1)));
        assert_eq!(idle.0.lock().unwrap().len(), 1, "the next write should start a new sender");
    }
}
