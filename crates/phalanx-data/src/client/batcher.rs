//! Batches writes per replica: writes that arrive while a request is in flight go into the next one.
//! Thousands of writers thus need only one call in flight per replica.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use phalanx_base::NodeId;
use phalanx_base::sorted::{Entry as MapEntry, SortedMap};
use tokio::sync::oneshot;

use crate::cluster::{Cluster, NoAnswer, ask};
use crate::replica_set::Orders;
use crate::shard::PartOf;
use crate::store::Written;
use crate::wire::{CONTENT_BYTES_MAX, CopyAnswer, CopyError, CopyQuestion, EntrySent, NAMES_MAX};

/// The result of a write at one replica.
pub(super) type WriteResult = Result<Written, NoAnswer>;

/// A replica, identified by its worker and shard.
type ReplicaId = (NodeId, PartOf);

/// A write that is queued for the next request to its replica.
struct QueuedWrite {
    shard_config: Orders,
    sent: EntrySent,
    reply: oneshot::Sender<WriteResult>,
}

/// The writes that wait for one replica while a request to it is in flight.
type WriteQueue = VecDeque<QueuedWrite>;

/// The queues of pending writes in a data set's client. There is one queue for each replica that has a
/// request in flight. Clones share the queues.
#[derive(Clone, Default)]
pub(super) struct WriteBatcher(Arc<Mutex<SortedMap<ReplicaId, WriteQueue>>>);

/// Sends one replica's queued writes until the queue is empty. If it is dropped early, the queued writes
/// fail, and the next write starts a new sender.
struct BatchSender {
    batcher: WriteBatcher,
    replica: ReplicaId,
    /// Whether this sender has emptied its queue and removed it. If so, another sender may already be sending
    /// writes to the same replica.
    is_finished: bool,
}

/// Returns the bytes that a write adds to a request. The name counts too, since it may be longer than the
/// content.
fn sent_bytes(queued: &QueuedWrite) -> usize {
    queued.sent.name.as_str().len() + queued.sent.content.as_ref().map_or(0, bytes::Bytes::len)
}

impl WriteBatcher {
    /// Queues the write of an entry to one replica. The entry may be written even if the receiver is dropped.
    pub(super) fn write(
        &self,
        cluster: &Arc<dyn Cluster>,
        replica: ReplicaId,
        shard_config: Orders,
        sent: EntrySent,
    ) -> oneshot::Receiver<WriteResult> {
        let (reply, receiver) = oneshot::channel();
        let queued = QueuedWrite { shard_config, sent, reply };
        match self.queues().entry(replica.clone()) {
            MapEntry::Occupied(queue) => {
                let queue = queue.into_mut();
                queue.push_back(queued);
                // Drop the writes that nobody waits for, since other replicas have acknowledged them. This
                // slow replica will get them through repair.
                if queue.iter().map(sent_bytes).sum::<usize>() > CONTENT_BYTES_MAX {
                    queue.retain(|queued| !queued.reply.is_closed());
                }
                return receiver;
            }
            MapEntry::Vacant(queue) => drop(queue.insert(VecDeque::from([queued]))),
        }
        let (sender, task_cluster) =
            (BatchSender { batcher: self.clone(), replica, is_finished: false }, cluster.clone());
        cluster.spawn(Box::pin(async move { sender.run(task_cluster.as_ref()).await }));
        receiver
    }

    fn queues(&self) -> MutexGuard<'_, SortedMap<ReplicaId, WriteQueue>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl BatchSender {
    async fn run(mut self, cluster: &dyn Cluster) {
        let (worker, shard_id) = self.replica.clone();
        while let Some((shard_config, entries, replies)) = self.next() {
            let request = CopyQuestion::Write { of: shard_id.clone(), orders: shard_config, entries };
            let mut results = match ask(cluster, &worker, request).await {
                Ok(CopyAnswer::Written(written)) => Ok(written.into_iter()),
                Ok(_) => Err(NoAnswer::Unexpected),
                Err(error) => Err(error),
            };
            for reply in replies {
                let one = match &mut results {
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
    fn next(&mut self) -> Option<(Orders, Vec<EntrySent>, Vec<oneshot::Sender<WriteResult>>)> {
        let mut queues = self.batcher.queues();
        let queue = queues.get_mut(&self.replica)?;
        let (mut shard_config, mut entries, mut replies, mut bytes) =
            (Orders::default(), Vec::new(), Vec::new(), 0);
        while let Some(queued) = queue.front() {
            bytes += sent_bytes(queued);
            if !entries.is_empty() && (bytes > CONTENT_BYTES_MAX || entries.len() == NAMES_MAX) {
                break;
            }
            let Some(QueuedWrite { shard_config: known, sent, reply }) = queue.pop_front() else { break };
            shard_config.learn(&known);
            entries.push(sent);
            replies.push(reply);
        }
        if entries.is_empty() {
            queues.remove(&self.replica);
            self.is_finished = true;
            return None;
        }
        Some((shard_config, entries, replies))
    }
}

impl Drop for BatchSender {
    fn drop(&mut self) {
        if !self.is_finished {
            self.batcher.queues().remove(&self.replica);
        }
    }
}

/// Waits for the result of a queued write. Fails with `Interrupted` if the batch sender was dropped.
pub(super) async fn write_result(write_result: oneshot::Receiver<WriteResult>) -> WriteResult {
    write_result.await.unwrap_or(Err(NoAnswer::Copy(CopyError::Interrupted)))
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
    use crate::timestamp::Stamp;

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

    fn replica() -> ReplicaId {
        let set = SetName::new("photos").unwrap();
        ("w".parse().unwrap(), PartOf::holding(&set, &ObjectName::new("a").unwrap()))
    }

    #[test]
    fn concurrent_writes_are_batched_into_the_next_request() {
        let (idle, batcher) = (Arc::new(Idle::default()), WriteBatcher::default());
        let cluster: Arc<dyn Cluster> = idle.clone();
        let write = |name: &str| batcher.write(&cluster, replica(), Orders::default(), sent(name, 10 << 10));
        let mut receivers: Vec<_> = (0..100).map(|number| write(&number.to_string())).collect();
        assert_eq!(idle.0.lock().unwrap().len(), 1, "only one request per replica is in flight");
        let mut sender = BatchSender { batcher: batcher.clone(), replica: replica(), is_finished: false };
        let (_, entries, _) = sender.next().unwrap();
        assert_eq!(entries.len(), 51, "a batch should fill one message");
        // Abandon these writes. They are dropped once the replica is too far behind.
        receivers.drain(60..);
        assert_eq!(batcher.queues()[&replica()].len(), 49);
        receivers.extend((100..110).map(|number| write(&number.to_string())));
        assert_eq!(batcher.queues()[&replica()].len(), 9 + 10);
        let names: Vec<_> = sender.next().unwrap().1.iter().map(|sent| sent.name.to_string()).collect();
        assert_eq!((names[0].as_str(), names[9].as_str()), ("51", "100"));
        assert!(sender.next().is_none() && batcher.queues().is_empty());
    }

    #[test]
    fn long_names_count_towards_the_batch_size() {
        let batcher = WriteBatcher::default();
        let cluster: Arc<dyn Cluster> = Arc::new(Idle::default());
        let names = (0..700).map(|number| format!("{number:0>1000}"));
        let receivers: Vec<_> =
            names.map(|name| batcher.write(&cluster, replica(), Orders::default(), sent(&name, 0))).collect();
        let mut sender = BatchSender { batcher, replica: replica(), is_finished: false };
        let counts = [(); 2].map(|()| sender.next().map_or(0, |(_, entries, _)| entries.len()));
        assert_eq!((counts, receivers.len()), ([524, 176], 700));
    }

    #[tokio::test]
    async fn queued_writes_fail_when_the_sender_is_dropped() {
        let (idle, batcher) = (Arc::new(Idle::default()), WriteBatcher::default());
        let cluster: Arc<dyn Cluster> = idle.clone();
        let first = batcher.write(&cluster, replica(), Orders::default(), sent("a", 1));
        let second = batcher.write(&cluster, replica(), Orders::default(), sent("b", 1));
        idle.0.lock().unwrap().clear();
        for queued in [first, second] {
            assert_eq!(super::write_result(queued).await, Err(NoAnswer::Copy(CopyError::Interrupted)));
        }
        drop(batcher.write(&cluster, replica(), Orders::default(), sent("c", 1)));
        assert_eq!(idle.0.lock().unwrap().len(), 1, "the next write should start a new sender");
    }
}
