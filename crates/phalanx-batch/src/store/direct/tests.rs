//! Tests of workers that transfer chunks over the loopback interface.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{FutureExt, join_all, pending, ready};
use phalanx_base::{Boot, Generation, NodeId, Role};
use phalanx_jobs::items::{BatchId, CHUNK_BYTES, ChunkHash, ChunkStore};
use phalanx_node::MemoryStore;
use phalanx_transport::{AdmitAll, Endpoint, EndpointConfig, LocalNode, Seams, Secret, TicketDialler};

use super::connections::Connections;
use super::inputs::send_input;
use super::issuer::{Chains, route};
use super::listener::listen;
use super::protocol::{
    Access, Call, Claims, Listing, Peer, PeersClass, Purpose, Request, Route, TICKET_LIFETIME, Target,
};
use super::storage::Storage;
use super::worker::Peers;
use crate::store::disk::{Disk, DiskHandle, Signals};
use crate::store::server::Server;
use crate::store::stragglers;
use crate::store::transfer::{TransferStore, encode};

const BATCH: BatchId = BatchId(1);
const OTHER: BatchId = BatchId(2);
const READ: Access = Access::Read(BATCH);
const WRITE: Access = Access::Write(BATCH, None);
const CHUNK: Bytes = Bytes::from_static(b"chunk");
const ANN: Peer = Peer::Operator(String::new());

fn hash() -> ChunkHash {
    blake3::hash(&CHUNK).into()
}

fn name(number: usize) -> NodeId {
    NodeId::new(&format!("w{number}")).unwrap()
}

fn connections() -> Arc<Connections> {
    Connections::new(Box::new(|| TicketDialler::new(&Seams::real())), Seams::real().spawn)
}

fn memory_server() -> Server {
    let disk = Disk::new(Arc::new(MemoryStore::default()), Signals::default(), None, Box::new(|| true));
    Server {
        disk: DiskHandle::start(disk, &Seams::real().spawn),
        signals: Signals::default(),
        is_durable: true,
    }
}

fn start(count: usize) -> (Vec<Arc<Peers>>, Vec<(NodeId, Listing)>) {
    let start = |node: NodeId| {
        let (seams, generation) = (Seams::real(), Generation::from_u64(1));
        let local = LocalNode {
            cluster: "test".into(),
            boot: Boot { node: node.clone(), generation },
            role: Role::Worker,
        };
        let config = EndpointConfig { listen_tls: false, listen_websocket: false, ..Default::default() };
        let (credential, address) = ((&Secret::random()).into(), (Ipv4Addr::LOCALHOST, 0).into());
        let endpoint =
            Endpoint::bind(config, local, credential, address, &seams, Arc::new(AdmitAll)).unwrap();
        let listener = endpoint.listen_for_tickets().unwrap();
        let listing =
            Listing { host: (listener.address, generation), secret: listener.secret, uptime: Duration::ZERO };
        let peers =
            Peers::new(Storage { connections: connections(), local: Some((node.clone(), memory_server())) });
        tokio::spawn(listen(peers.clone(), listener, seams.spawn));
        tokio::spawn(async move { endpoint.accept().await });
        (peers, (node, listing))
    };
    (0..count).map(name).map(start).unzip()
}

/// Returns the store of a worker's items, whose relay counts its transfers and answers with `chunk`.
fn store(worker: &Arc<Peers>, route: Route, relayed: &Arc<AtomicUsize>, chunk: Bytes) -> Arc<dyn ChunkStore> {
    let relayed = relayed.clone();
    worker.set_route(Purpose::Items(BATCH), route);
    let relay = TransferStore(move |_| {
        relayed.fetch_add(1, Relaxed);
        ready(Ok(chunk.clone())).boxed()
    });
    worker.store(BATCH, Arc::new(relay))
}

async fn copies(workers: &[Arc<Peers>]) -> usize {
    for worker in workers {
        worker.storage.connections.stragglers.finished().await;
    }
    join_all(workers.iter().map(|it| it.storage.get_local(BATCH, hash()))).await.into_iter().flatten().count()
}

async fn put(target: &Target, chunk: &[u8]) -> Option<Bytes> {
    connections().call(target, false, [&encode(&Request::Put(Vec::new())), chunk].concat().into()).await
}

#[tokio::test]
async fn waiting_put_takes_the_route_when_it_arrives_and_is_forwarded() {
    let (workers, listings) = start(5);
    for worker in &workers {
        worker.set_route(Purpose::Replication(BATCH), route(&listings, &ANN, &[WRITE]));
    }
    let store = workers[0].store(BATCH, Arc::new(TransferStore(|_| pending().boxed())));
    let mut put = store.put(CHUNK);
    assert!((&mut put).now_or_never().is_none());
    workers[0].set_route(Purpose::Items(BATCH), route(&listings[1..], &ANN, &[READ, WRITE]));
    put.await.unwrap();
    assert_eq!((copies(&workers).await, store.get(hash()).await), (3, Ok(CHUNK)));
}

#[tokio::test]
async fn input_reaches_only_the_attempt_that_its_ticket_names_and_only_once() {
    let ((workers, listings), input) = (start(1), vec![7; 3 * CHUNK_BYTES]);
    let ticket = |batch, token| encode(&listings[0].1.issue(&ANN, Access::Input(batch, token)));
    let mut received = workers[0].inputs.receive(BATCH, 1).boxed();
    assert!((&mut received).now_or_never().is_none());
    for (batch, token, is_accepted) in
        [(OTHER, 1, false), (BATCH, 2, false), (BATCH, 1, true), (BATCH, 1, false)]
    {
        assert_eq!(send_input(&ticket(batch, token), &input).await.is_some(), is_accepted);
    }
    assert_eq!(received.await.collect::<Vec<_>>().await.concat(), input);
}

#[tokio::test]
async fn hung_disk_stops_neither_puts_nor_gets() {
    let (workers, listings) = start(4);
    for worker in &workers {
        worker.set_route(Purpose::Replication(BATCH), route(&listings, &ANN, &[WRITE]));
    }
    let (_release, released) = std::sync::mpsc::sync_channel::<()>(0);
    let disk = &workers[1].storage.local.as_ref().unwrap().1.disk;
    assert!(disk.run(move |_| Ok(released.recv())).now_or_never().is_none());

    // No writer has memory left for a last replica.
    let filler = vec![0; stragglers::BYTES_MAX - 1_024];
    let _permits =
        Vec::from_iter(workers.iter().map(|it| it.storage.connections.stragglers.admit(&filler).unwrap()));

    let client = &workers[0].storage;
    let route = route(&listings[1..], &ANN, &[READ, WRITE]);
    for chunk in (0..20).map(|byte| Bytes::from(vec![byte])) {
        let hash = blake3::hash(&chunk).into();
        client.put(&route, hash, &chunk).await.unwrap();
        assert_eq!(client.get(&route, hash).await, Some(chunk));
    }
    // A request that had waited for its timeout would have marked the worker as unreachable.
    assert!(client.connections.probe(&listings[1].1.issue(&ANN, READ), false));
}

#[tokio::test]
async fn storage_worker_keeps_its_own_output() {
    for writer in 0..4 {
        let (workers, listings) = start(4);
        workers[writer].storage.put(&route(&listings, &ANN, &[WRITE]), hash(), &CHUNK).await.unwrap();
        assert_eq!((copies(&workers).await, copies(&workers[writer..=writer]).await), (3, 1));
    }
}

#[tokio::test]
async fn put_needs_two_synced_copies_or_else_the_relay() {
    for (unreachable, expected) in [(0, 0), (1, 0), (2, 1), (3, 1)] {
        // Without replication routes, the storage workers cannot forward.
        let ((workers, mut listings), relayed) = (start(4), Arc::default());
        listings[..unreachable].iter_mut().for_each(|(_, listing)| listing.secret = [0; 32]);
        store(&workers[3], route(&listings[..3], &ANN, &[WRITE]), &relayed, CHUNK).put(CHUNK).await.unwrap();
        assert_eq!(relayed.load(Relaxed), expected);
        assert_eq!(copies(&workers).await >= 2, expected == 0);
    }
}

#[tokio::test]
async fn ticket_reveals_and_changes_nothing_beyond_its_holder_and_direction() {
    let (workers, listings) = start(1);
    let ticket = |access| listings[0].1.issue(&ANN, access);
    let get = async |access| connections().call(&ticket(access), false, encode(&Request::Get(hash()))).await;
    let absent = get(READ).await;
    for access in [READ, Access::Uploads(BATCH)] {
        assert_eq!(put(&ticket(access), &CHUNK).await, Some(Bytes::new()));
    }
    assert_eq!(put(&ticket(WRITE), &vec![0; CHUNK_BYTES + 1]).await, Some(Bytes::new()));
    assert_eq!(copies(&workers).await, 0);

    let stored = put(&ticket(WRITE), &CHUNK).await;
    assert_eq!(get(READ).await, Some(CHUNK));
    workers[0].recent.keep((BATCH, hash()), ready(Ok(CHUNK))).await.unwrap();
    for access in [WRITE, Access::Read(OTHER), Access::Uploads(OTHER)] {
        assert_eq!(get(access).await, absent);
    }
    assert_eq!(put(&ticket(Access::Write(OTHER, None)), &CHUNK).await, stored, "a put does not probe");
}

#[tokio::test]
async fn expired_ticket_loses_its_connection_and_gets_no_other() {
    let ((_workers, listings), client) = (start(1), connections());
    let skip = async |time| {
        tokio::time::pause();
        tokio::time::advance(time).await;
        tokio::time::resume();
    };
    put(&listings[0].1.issue(&ANN, WRITE), &CHUNK).await;
    let (ticket, margin) = (listings[0].1.issue(&ANN, READ), Duration::from_secs(20));
    skip(TICKET_LIFETIME.saturating_sub(margin)).await;
    assert_eq!(client.get(&ticket, hash()).await, Some(CHUNK));
    skip(margin).await;
    assert_eq!(client.get(&ticket, hash()).await, None);
    let renewed = Listing { uptime: TICKET_LIFETIME, ..listings[0].1 }.issue(&ANN, READ);
    assert_eq!(connections().get(&renewed, hash()).await, Some(CHUNK));
}

#[tokio::test]
async fn one_peer_cannot_take_all_connections() {
    let ((_workers, listings), client) = (start(1), connections());
    let connects = async |peer: &Peer, holder| {
        client
            .call(&listings[0].1.issue(peer, Access::Read(BatchId(holder))), false, Bytes::new())
            .await
            .is_some()
    };
    for holder in 0..=128 {
        assert_eq!(connects(&ANN, holder).await, holder < 128);
    }
    assert!(put(&listings[0].1.issue(&Peer::Worker(name(9)), WRITE), &CHUNK).await.is_some());
}

#[tokio::test]
async fn uploads_are_passed_on_and_a_corrupt_one_is_fetched_again() {
    for (first, expected) in [(CHUNK, 1), (Bytes::from_static(b"corrupt"), 2)] {
        let ((workers, listings), relayed) = (start(3), Arc::default());
        let stores = [(0_usize, first), (1, CHUNK), (2, CHUNK)].map(|(number, chunk)| {
            let upstream = number.checked_sub(1).map(|it| listings[it].1.issue(&ANN, Access::Uploads(BATCH)));
            let route = Route { upstream, passes_on: true, ..Route::default() };
            store(&workers[number], route, &relayed, chunk).common().unwrap()
        });
        let chunks = join_all(stores.iter().map(|store| store.get(hash()))).await;
        assert_eq!((&chunks[1..], relayed.load(Relaxed)), (&[Ok(CHUNK), Ok(CHUNK)][..], expected));
    }
}

#[test]
fn each_listening_worker_serves_one_other() {
    let mut chains = Chains::default();
    let upstream = [0, 1, 2, 3, 4, 5, 2].map(|number| chains.join(&name(number), number != 3, 2));
    assert_eq!(upstream, [None, None, Some(0), Some(1), None, Some(2), Some(0)].map(|it| it.map(name)));
}

#[test]
fn messages_match_the_released_vectors() {
    assert_eq!(<PeersClass as phalanx_jobs::JobClass>::NAME, "phalanx.batch-peers");
    test_kit::check_vectors!("direct": Call, Listing, Claims, Request);
    test_kit::check_vectors!("direct-0.1.15": Call);
}

#[tokio::test(start_paused = true)]
async fn frames_of_a_pipe_are_stable() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    let (near, mut far) = duplex(64);
    let (pipe, driver) = crate::store::pipe::Pipe::new(super::frames::frames(Box::new(near)));
    tokio::spawn(driver);

    let peer = async {
        let mut request = [0; 9];
        far.read_exact(&mut request).await.unwrap();
        assert_eq!(request, [2, 0, 1, 3, 3, 0, b'g', b'e', b't']);

        // A report of progress precedes the response, whose bytes take two frames.
        far.write_all(&[2, 0, 0, 0]).await.unwrap();
        far.write_all(&[2, 0, 1, 2, 1, 0, b'o', 1, 0, b'k']).await.unwrap();
    };
    let (response, ()) = tokio::join!(pipe.call("get".into()), peer);
    assert_eq!(response, Ok(Bytes::from("ok")));
}
