//! Tests the etcd strategy against a real etcd: published nodes are found by the right cluster and for the
//! right duration.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::certificates::Authority;
use crate::real_etcd::{RealEtcd, strategy};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use phalanx_base::{AddressList, Boot, ClusterSeal, DnsName, Entropy, Generation, SEAL_BYTES};
use phalanx_discovery::{
    Announcement, BoxFuture, Candidates, ClusterScope, Discover, DiscoverContext, Etcd, Journal, Refresh,
    ResolveError, Resolver, StrategyAddress,
};
use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose};
use serde_json::json;
use test_kit::{free_port, poll_async};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

/// A resolver that knows only `etcd.example`.
struct OneName;

impl Resolver for OneName {
    fn resolve<'a>(&'a self, name: &'a DnsName) -> BoxFuture<'a, Result<Vec<IpAddr>, ResolveError>> {
        Box::pin(async move {
            match name.as_str() {
                "etcd.example" => Ok(vec![IpAddr::from([127, 0, 0, 1])]),
                _ => Err(ResolveError::NotFound { name: name.clone() }),
            }
        })
    }
}

/// A deterministic random source that counts up.
struct Counting(AtomicU64);

impl Entropy for Counting {
    fn fill(&self, bytes: &mut [u8]) {
        for byte in bytes {
            *byte = self.0.fetch_add(97, Ordering::Relaxed) as u8;
        }
    }
}

/// A `ClusterSeal` that signs nothing. The etcd strategy needs no signatures, because it relies on etcd's own
/// access control.
struct NoSeal;

impl ClusterSeal for NoSeal {
    fn seal(&self, _: &[u8]) -> Option<[u8; SEAL_BYTES]> {
        None
    }
    fn is_sealed(&self, _: &[u8], _: &[u8]) -> bool {
        false
    }
}

fn without_cluster() -> DiscoverContext {
    DiscoverContext::new(Arc::new(OneName), Arc::new(Counting(AtomicU64::new(0))))
}

fn member_of(cluster: &str) -> DiscoverContext {
    without_cluster().with_cluster(ClusterScope { id: cluster.to_owned(), seal: Arc::new(NoSeal) })
}

fn announcement(node: &str, addresses: &str) -> Announcement {
    let boot = Boot { node: node.parse().unwrap(), generation: Generation::from_u64(7) };
    Announcement { boot, addresses: addresses.parse::<AddressList>().unwrap() }
}

fn sockets(found: &Candidates) -> Vec<String> {
    found.iter().map(|candidate| candidate.socket.to_string()).collect()
}

/// Repeats the lookup until it returns exactly `expected`.
async fn wait_for(strategy: &Etcd, context: &DiscoverContext, expected: &[&str]) {
    let lookup = async || match strategy.find(context).await {
        Ok(found) if sockets(&found) == expected => Ok(()),
        other => Err(format!("{other:?}")),
    };
    poll_async(Duration::from_secs(20), &format!("a lookup returns {expected:?}"), lookup).await.unwrap();
}

/// A node that stays announced in etcd until it is stopped or crashed.
struct AnnouncedNode {
    task: tokio::task::JoinHandle<Result<(), String>>,
    stop: oneshot::Sender<()>,
}

impl AnnouncedNode {
    fn start(strategy: Etcd, context: DiscoverContext, announcement: Announcement) -> Self {
        let (stop, stopped) = oneshot::channel::<()>();
        let task = tokio::spawn(async move {
            let withdrawn = Box::pin(async move {
                // The sender is dropped when a test ends, which must not withdraw the node.
                if stopped.await.is_err() {
                    std::future::pending::<()>().await;
                }
            });
            strategy.announce(&context, &announcement, withdrawn).await.map_err(|error| error.to_string())
        });
        Self { task, stop }
    }

    async fn stop(self) {
        self.stop.send(()).unwrap();
        self.task.await.unwrap().unwrap();
    }

    /// Simulates a crash by aborting the task without revoking the lease.
    async fn crash(self) {
        self.task.abort();
        assert!(self.task.await.unwrap_err().is_cancelled());
    }
}

async fn put(etcd: &RealEtcd, key: &str, value: &[u8]) {
    etcd.post("/v3/kv/put", &json!({"key": STANDARD.encode(key), "value": STANDARD.encode(value)})).await;
}

fn record(cluster: &str, node: &str, address: &str) -> Vec<u8> {
    json!({"cluster": cluster, "node": node, "generation": 1, "addresses": [address]})
        .to_string()
        .into_bytes()
}

#[tokio::test]
#[ignore = "needs: etcd"]
async fn node_is_found_until_it_withdraws() {
    let etcd = RealEtcd::start().await;
    let one = AnnouncedNode::start(
        etcd.strategy(),
        member_of("abc"),
        announcement("media-1", "10.0.0.1:7001,10.0.1.1:7001"),
    );
    let two =
        AnnouncedNode::start(etcd.strategy(), member_of("abc"), announcement("media-2", "etcd.example:7002"));
    let other =
        AnnouncedNode::start(etcd.strategy(), member_of("xyz"), announcement("media-1", "10.9.9.9:7001"));
    // A host name is published as is, and resolved by the node that finds it.
    let both = ["10.0.0.1:7001", "127.0.0.1:7002", "10.0.1.1:7001"];
    let found = etcd.strategy();
    wait_for(&found, &member_of("abc"), &both).await;
    wait_for(&found, &member_of("xyz"), &["10.9.9.9:7001"]).await;
    wait_for(&found, &without_cluster(), &[both[0], both[1], "10.9.9.9:7001", both[2]]).await;

    let journal = Journal::default();
    found.find(&member_of("abc").with_journal(journal.clone())).await.unwrap();
    let attempt = journal.attempts().remove(0);
    assert_eq!(
        (attempt.kind, attempt.name),
        ("etcd", format!("http://127.0.0.1:{}/phalanx/abc/", etcd.port))
    );
    assert_eq!(attempt.outcome.unwrap()[1], "/phalanx/abc/media-2 phalanx://etcd.example:7002");

    // The record is removed well before the 15 s TTL expires.
    timeout(Duration::from_secs(5), one.stop()).await.expect("withdrawing is fast");
    assert_eq!(
        sockets(&found.find(&member_of("abc")).await.unwrap()),
        [both[1]],
        "the record is removed immediately"
    );
    two.stop().await;
    other.stop().await;
    assert!(found.find(&without_cluster()).await.unwrap().is_empty());
}

#[tokio::test]
#[ignore = "needs: etcd"]
async fn crashed_node_disappears_after_its_ttl() {
    let etcd = RealEtcd::start().await;
    let ttl = Duration::from_secs(4);
    let announced = AnnouncedNode::start(
        etcd.strategy().ttl(ttl),
        member_of("abc"),
        announcement("media-1", "10.0.0.1:1"),
    );
    let found = etcd.strategy();
    wait_for(&found, &member_of("abc"), &["10.0.0.1:1"]).await;
    // Lease renewals keep the record present at every lookup. The sleeps add up to more than the TTL.
    for _ in 0..30 {
        sleep(Duration::from_millis(200)).await;
        assert_eq!(found.find(&member_of("abc")).await.unwrap().len(), 1);
    }
    announced.crash().await;
    assert_eq!(found.find(&member_of("abc")).await.unwrap().len(), 1, "a crash does not remove the record");
    let gone = timeout(Duration::from_secs(10), wait_for(&found, &member_of("abc"), &[])).await;
    gone.expect("the record expires after its TTL");
}

#[tokio::test]
#[ignore = "needs: etcd"]
async fn lost_lease_or_key_is_recreated() {
    let etcd = RealEtcd::start().await;
    let ttl = Duration::from_secs(9);
    let announced = AnnouncedNode::start(
        etcd.strategy().ttl(ttl),
        member_of("abc"),
        announcement("media-1", "10.0.0.1:1"),
    );
    let (found, context) = (etcd.strategy(), member_of("abc"));
    wait_for(&found, &context, &["10.0.0.1:1"]).await;
    let leases = etcd.post("/v3/lease/leases", &json!({})).await;
    let lease = leases["leases"][0]["ID"].clone();
    etcd.post("/v3/lease/revoke", &json!({"ID": lease})).await;
    assert!(found.find(&context).await.unwrap().is_empty());
    wait_for(&found, &context, &["10.0.0.1:1"]).await;
    let leases = etcd.post("/v3/lease/leases", &json!({})).await;
    assert_ne!(leases["leases"][0]["ID"], lease);
    etcd.post("/v3/kv/deleterange", &json!({"key": STANDARD.encode("/phalanx/abc/media-1")})).await;
    assert!(found.find(&context).await.unwrap().is_empty());
    wait_for(&found, &context, &["10.0.0.1:1"]).await;
    announced.stop().await;
    assert!(found.find(&context).await.unwrap().is_empty(), "the recreated key was attached to the lease");
}

#[tokio::test]
#[ignore = "needs: etcd"]
async fn other_prefixes_clusters_and_invalid_records_are_ignored() {
    let etcd = RealEtcd::start().await;
    put(&etcd, "/phalanx/abc/good", &record("abc", "good", "10.0.0.1:1")).await;
    for (key, value) in [
        ("/phalanx2/abc/a", record("abc", "a", "10.8.8.1:1")),
        ("/phalanx/abcd/a", record("abcd", "a", "10.8.8.2:1")),
        ("/phalanx/ab/a", record("ab", "a", "10.8.8.3:1")),
        ("/phalanx/abc", record("abc", "a", "10.8.8.4:1")),
        ("/phalanx/abc/b", record("xyz", "b", "10.8.8.5:1")),
        ("/phalanx/abc/c", record("abc", "other", "10.8.8.6:1")),
        ("/phalanx/abc/d", b"not JSON \xff".to_vec()),
        ("/phalanx/abc/e", vec![b'x'; 1 << 20]),
        ("/phalanx/abc/f", record("abc", "f", "10.8.8.7:0")),
    ] {
        put(&etcd, key, &value).await;
    }
    let journal = Journal::default();
    let found = etcd.strategy().find(&member_of("abc").with_journal(journal.clone())).await.unwrap();
    assert_eq!(sockets(&found), ["10.0.0.1:1"]);
    let lines = journal.attempts().remove(0).outcome.unwrap();
    for expected in [
        "b ignored: the record belongs to another cluster",
        "c ignored: the key",
        "d ignored",
        "e ignored: the value is too long",
    ] {
        assert!(lines.iter().any(|line| line.contains(expected)), "{expected}: {lines:?}");
    }
    let elsewhere = etcd.strategy().prefix("/phalanx2").unwrap().find(&without_cluster()).await.unwrap();
    assert_eq!(sockets(&elsewhere), ["10.8.8.1:1"]);
    let all = etcd.strategy().find(&without_cluster()).await.unwrap();
    assert_eq!(sockets(&all), ["10.8.8.3:1", "10.0.0.1:1", "10.8.8.2:1"]);
}

#[tokio::test]
#[ignore = "needs: etcd"]
async fn watch_wakes_only_when_addresses_change() {
    let mut etcd = RealEtcd::start().await;
    let (found, context) = (etcd.strategy(), member_of("abc"));
    put(&etcd, "/phalanx/abc/a", &record("abc", "a", "10.0.0.1:1")).await;
    assert_eq!(found.find(&context).await.unwrap().len(), 1);
    {
        let mut changed = pin!(found.changed(&context));
        assert!(timeout(Duration::from_millis(500), &mut changed).await.is_err(), "nothing has changed");
        put(&etcd, "/phalanx/abc/a", &record("abc", "a", "10.0.0.1:1")).await;
        put(&etcd, "/phalanx/xyz/b", &record("xyz", "b", "10.9.9.9:1")).await;
        put(&etcd, "/phalanx/abc/stranger", b"hello").await;
        assert!(timeout(Duration::from_millis(1_000), &mut changed).await.is_err(), "nothing has changed");
        put(&etcd, "/phalanx/abc/b", &record("abc", "b", "10.0.0.2:1")).await;
        timeout(Duration::from_secs(5), &mut changed).await.expect("a node was added");
    }
    assert_eq!(found.find(&context).await.unwrap().len(), 2);
    // A change between a lookup and the next watch, including the first watch, is reported exactly once.
    let fresh = etcd.strategy();
    assert_eq!(fresh.find(&context).await.unwrap().len(), 2);
    etcd.post("/v3/kv/deleterange", &json!({"key": STANDARD.encode("/phalanx/abc/a")})).await;
    timeout(Duration::from_secs(5), fresh.changed(&context))
        .await
        .expect("a node was deleted before the watch");
    timeout(Duration::from_secs(5), found.changed(&context))
        .await
        .expect("a node was deleted before the watch");
    let mut changed = pin!(found.changed(&context));
    assert!(
        timeout(Duration::from_millis(500), &mut changed).await.is_err(),
        "a change is reported only once"
    );
    // The watch survives an etcd restart and reports a node that is added afterwards.
    etcd.kill();
    assert!(timeout(Duration::from_millis(500), &mut changed).await.is_err(), "an outage is not a change");
    let error = found.find(&context).await.unwrap_err().to_string();
    assert!(error.contains("no etcd member responded") && error.contains("onnect"), "{error}");
    etcd.restart().await;
    put(&etcd, "/phalanx/abc/c", &record("abc", "c", "10.0.0.3:1")).await;
    timeout(Duration::from_secs(20), &mut changed).await.expect("a node was added after the restart");
    assert_eq!(sockets(&found.find(&context).await.unwrap()), ["10.0.0.2:1", "10.0.0.3:1"]);
}

/// Repeats a node's usual cycle (look up, wait for a change, look up again) and checks that etcd sees only
/// one range request and one watch.
#[tokio::test]
#[ignore = "needs: etcd"]
async fn lookups_share_one_list_and_one_watch() {
    let etcd = RealEtcd::start().await;
    let (found, context) = (etcd.strategy(), member_of("abc"));
    put(&etcd, "/phalanx/abc/a", &record("abc", "a", "10.0.0.1:1")).await;
    let ranges =
        r#"grpc_server_started_total{grpc_method="Range",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;
    let before = etcd.count(ranges).await;
    for _ in 0..5 {
        let mut changed = pin!(found.changed(&context));
        tokio::select! {
            biased;
            found = found.find(&context) => assert_eq!(sockets(&found.unwrap()), ["10.0.0.1:1"]),
            () = &mut changed => panic!("nothing has changed"),
        }
        assert!(timeout(Duration::from_millis(300), changed).await.is_err());
    }
    assert_eq!(etcd.count(ranges).await - before, 1);
    assert_eq!(etcd.count("etcd_debugging_mvcc_watch_stream_total").await, 1);
    // A change that occurs while no caller is waiting appears in the next lookup.
    put(&etcd, "/phalanx/abc/b", &record("abc", "b", "10.0.0.2:1")).await;
    wait_for(&found, &context, &["10.0.0.1:1", "10.0.0.2:1"]).await;
    assert_eq!(etcd.count("etcd_debugging_mvcc_watch_stream_total").await, 1);
}

#[tokio::test]
#[ignore = "needs: etcd"]
async fn announcement_survives_an_etcd_restart() {
    let mut etcd = RealEtcd::start().await;
    let announced = AnnouncedNode::start(
        etcd.strategy().ttl(Duration::from_secs(12)),
        member_of("abc"),
        announcement("media-1", "10.0.0.1:1"),
    );
    let (found, context) = (etcd.strategy(), member_of("abc"));
    wait_for(&found, &context, &["10.0.0.1:1"]).await;
    etcd.kill();
    assert!(found.find(&context).await.is_err());
    etcd.restart().await;
    wait_for(&found, &context, &["10.0.0.1:1"]).await;
    announced.stop().await;
    assert!(found.find(&context).await.unwrap().is_empty());
}

#[tokio::test]
#[ignore = "needs: etcd"]
async fn announcement_fails_if_it_cannot_be_renewed() {
    let mut etcd = RealEtcd::start().await;
    let strategy = etcd.strategy().ttl(Duration::from_secs(2)).request_time_max(Duration::from_millis(500));
    let announced = AnnouncedNode::start(strategy, member_of("abc"), announcement("media-1", "10.0.0.1:1"));
    wait_for(&etcd.strategy(), &member_of("abc"), &["10.0.0.1:1"]).await;
    etcd.kill();
    let ended =
        timeout(Duration::from_secs(10), announced.task).await.expect("the two-second TTL has expired");
    let error = ended.unwrap().unwrap_err();
    assert!(error.contains("lease could not be renewed") && error.contains("no etcd member"), "{error}");
    let again =
        AnnouncedNode::start(etcd.strategy(), member_of("abc"), announcement("media-1", "10.0.0.1:1"));
    let error = timeout(Duration::from_secs(10), again.task).await.unwrap().unwrap().unwrap_err();
    assert!(error.contains("no etcd member responded"), "{error}");
    let nameless =
        AnnouncedNode::start(etcd.strategy(), without_cluster(), announcement("media-1", "10.0.0.1:1"));
    assert!(nameless.task.await.unwrap().unwrap_err().contains("cluster"));
}

#[tokio::test]
#[ignore = "needs: etcd"]
async fn dead_members_are_skipped() {
    let mut members = RealEtcd::start_three().await;
    put(&members[1], "/phalanx/abc/a", &record("abc", "a", "10.0.0.1:1")).await;
    // The endpoints are a closed port, a listener that never responds, and the three real members.
    let unresponsive = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut ports = vec![free_port(), unresponsive.local_addr().unwrap().port()];
    ports.extend(members.iter().map(|member| member.port));
    let found = strategy(&ports).request_time_max(Duration::from_secs(2));
    let context = member_of("abc");
    let journal = Journal::default();
    let with_journal = context.clone().with_journal(journal.clone());
    let first = timeout(Duration::from_secs(4), found.find(&with_journal))
        .await
        .expect("only one request waits for its two-second timeout");
    assert_eq!(first.unwrap().len(), 1);
    let outcomes: Vec<_> = journal.attempts().iter().map(|attempt| attempt.outcome.is_ok()).collect();
    assert_eq!(outcomes, [false, false, true]);
    // The member that responded is tried first.
    let journal = Journal::default();
    found.find(&context.clone().with_journal(journal.clone())).await.unwrap();
    assert_eq!(journal.attempts().len(), 1);
    let announced = AnnouncedNode::start(strategy(&ports), context.clone(), announcement("b", "10.0.0.2:1"));
    wait_for(&found, &context, &["10.0.0.1:1", "10.0.0.2:1"]).await;
    members[0].kill();
    let members_only = strategy(&ports[2..]);
    wait_for(&members_only, &context, &["10.0.0.1:1", "10.0.0.2:1"]).await;
    wait_for(&found, &context, &["10.0.0.1:1", "10.0.0.2:1"]).await;
    announced.stop().await;
    wait_for(&found, &context, &["10.0.0.1:1"]).await;
    // Without a quorum, the lookup fails and the error names every member.
    members[1].kill();
    let error = found.find(&context).await.unwrap_err().to_string();
    assert!(ports.iter().all(|port| error.contains(&format!("127.0.0.1:{port}: "))), "{error}");
}

/// Creates the users `root`, `guest` and `media` (password `secret-1`, with access to `/phalanx/`), and
/// enables authentication.
async fn enable_users(etcd: &RealEtcd) {
    etcd.post("/v3/auth/user/add", &json!({"name": "root", "password": "root-1"})).await;
    etcd.post("/v3/auth/user/add", &json!({"name": "media", "password": "secret-1"})).await;
    etcd.post("/v3/auth/user/add", &json!({"name": "guest", "password": "guest-1"})).await;
    etcd.post("/v3/auth/role/add", &json!({"name": "root"})).await;
    etcd.post("/v3/auth/role/add", &json!({"name": "media"})).await;
    let range = json!({"permType": "READWRITE", "key": STANDARD.encode("/phalanx/"), "range_end": STANDARD.encode("/phalanx0")});
    etcd.post("/v3/auth/role/grant", &json!({"name": "media", "perm": range})).await;
    etcd.post("/v3/auth/user/grant", &json!({"user": "root", "role": "root"})).await;
    etcd.post("/v3/auth/user/grant", &json!({"user": "media", "role": "media"})).await;
    etcd.post("/v3/auth/enable", &json!({})).await;
}

#[tokio::test]
#[ignore = "needs: etcd"]
async fn credentials_are_used_when_etcd_requires_them() {
    let mut etcd = RealEtcd::start().await;
    let password_file = etcd.directory.path().join("password");
    std::fs::write(&password_file, "secret-1\n").unwrap();
    let as_user = |name: &str| etcd.strategy().user(name, &password_file);
    let (media, guest) = (as_user("media"), as_user("guest"));
    let context = member_of("abc");
    put(&etcd, "/phalanx/abc/a", &record("abc", "a", "10.0.0.1:1")).await;
    assert_eq!(media.find(&context).await.unwrap().len(), 1, "authentication is not enabled yet");

    enable_users(&etcd).await;
    let error = etcd.strategy().find(&context).await.unwrap_err().to_string();
    assert!(error.contains("give user and password-file"), "{error}");
    assert_eq!(media.find(&context).await.unwrap().len(), 1);
    let error = guest.find(&context).await.unwrap_err().to_string();
    assert!(error.contains("rejected the user") && !error.contains("secret-1"), "{error}");
    std::fs::write(&password_file, "guest-1").unwrap();
    let error = guest.find(&context).await.unwrap_err().to_string();
    assert!(
        error.contains("not permitted to read /phalanx/abc/") && error.contains("grant-permission"),
        "{error}"
    );
    // The cached token is still valid, so the password file, which now has another user's password, is not
    // read.
    assert_eq!(media.find(&context).await.unwrap().len(), 1);

    std::fs::write(&password_file, "secret-1").unwrap();
    let announced = AnnouncedNode::start(
        etcd.strategy().user("media", &password_file).ttl(Duration::from_secs(3)),
        context.clone(),
        announcement("b", "10.0.0.2:1"),
    );
    wait_for(&media, &context, &["10.0.0.1:1", "10.0.0.2:1"]).await;
    let woken = async {
        timeout(Duration::from_secs(20), media.changed(&context)).await.expect("b was withdrawn");
    };
    tokio::join!(woken, announced.stop());
    assert_eq!(media.find(&context).await.unwrap().len(), 1);
    etcd.kill();
    etcd.restart().await;
    assert_eq!(
        media.find(&context).await.unwrap().len(),
        1,
        "a restart invalidates tokens, so the client authenticates again"
    );
    let shown = format!("{media:?}");
    assert!(!shown.contains("secret-1") && shown.contains("media"), "{shown}");
}

#[tokio::test]
#[ignore = "needs: etcd"]
async fn https_verifies_the_member_and_presents_a_client_certificate() {
    let (authority, directory) = (Authority::new(), tempfile::TempDir::new().unwrap());
    let file = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let (server, server_key) = authority.leaf("127.0.0.1");
    let (client, client_key) = authority.leaf("media");
    let ca = file("ca.pem", &authority.pem());
    let flags = [
        ("--cert-file", file("server.pem", &server)),
        ("--key-file", file("server.key", &server_key)),
        ("--trusted-ca-file", ca.clone()),
    ];
    let mut flags: Vec<String> = flags.into_iter().flat_map(|(flag, path)| [flag.to_owned(), path]).collect();
    flags.push("--client-cert-auth".to_owned());
    let etcd = RealEtcd::start_https(&flags).await;
    let (client, client_key) = (file("client.pem", &client), file("client.key", &client_key));

    let text = format!(
        "phalanx://127.0.0.1:{}/media;discover=etcd;ca-file={ca};cert-file={client};key-file={client_key};refresh=3s",
        etcd.port
    );
    let found = text.parse::<StrategyAddress>().unwrap().strategy().unwrap();
    let context = member_of("abc");
    assert!(found.find(&context).await.unwrap().is_empty());
    assert_eq!(found.refresh(), Refresh::Every(Duration::from_secs(3)));
    let node = etcd.strategy().prefix("/media").unwrap().ca_file(&ca).identity(&client, &client_key);
    let announced = AnnouncedNode::start(node, context.clone(), announcement("a", "10.0.0.1:1"));
    timeout(Duration::from_secs(10), found.changed(&context)).await.expect("a node was added");
    assert_eq!(sockets(&found.find(&context).await.unwrap()), ["10.0.0.1:1"]);
    announced.stop().await;

    let untrusted_ca = file("stranger.pem", &Authority::new().pem());
    for (strategy, expected) in [
        (etcd.strategy().ca_file(&ca), "ertificate"),
        (etcd.strategy().ca_file(untrusted_ca).identity(&client, &client_key), "ertificate"),
        (etcd.strategy().ca_file("/nowhere/ca.pem"), "cannot read /nowhere/ca.pem"),
        (etcd.strategy().ca_file(&ca).identity(&client, &ca), "private key"),
        (etcd.strategy(), "no etcd member responded"),
    ] {
        let error = strategy.find(&context).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

/// Checks that each common misconfiguration of etcd's gateway or certificates produces an error with a hint.
#[tokio::test]
#[ignore = "needs: etcd"]
async fn gateway_misconfigurations_produce_hints() {
    let assert_fails = async |strategy: Etcd, expected: &str| {
        let error = strategy.find(&member_of("abc")).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{expected}: {error}");
    };
    // The gateway is disabled, as it is by default with a configuration file.
    let off = RealEtcd::start_with("http", &["--enable-grpc-gateway=false".to_owned()]).await;
    assert_fails(
        off.strategy(),
        "404 page not found; etcd's HTTP gateway is disabled: set enable-grpc-gateway",
    )
    .await;
    // Newer etcd versions can serve HTTP on a separate address. This listener imitates a gRPC-only port by
    // sending an HTTP/2 frame.
    let grpc = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = grpc.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = grpc.accept().await {
            let _ = tokio::io::AsyncWriteExt::write_all(&mut stream, &[0, 0, 0, 4, 0, 0, 0, 0, 0]).await;
        }
    });
    assert_fails(strategy(&[port]), "listen-client-http-urls").await;

    let (authority, directory) = (Authority::new(), tempfile::TempDir::new().unwrap());
    let file = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let ca = file("ca.pem", &authority.pem());
    let pair = |name: &str, params: CertificateParams| {
        let (certificate, key) = authority.leaf_with(&params);
        (file(&format!("{name}.pem"), &certificate), file(&format!("{name}.key"), &key))
    };
    let named = |names: &[&str], common_name: Option<&str>| {
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name = DistinguishedName::new();
        common_name.into_iter().for_each(|name| params.distinguished_name.push(DnType::CommonName, name));
        params
    };
    let flags = |(certificate, key): (String, String)| {
        let files = [("--cert-file", certificate), ("--key-file", key), ("--trusted-ca-file", ca.clone())];
        let flags = files.into_iter().flat_map(|(flag, path)| [flag.to_owned(), path]);
        flags.chain(["--client-cert-auth".to_owned()]).collect::<Vec<_>>()
    };
    let (with_name, without_name) =
        (pair("named", named(&[], Some("media"))), pair("unnamed", named(&["media"], None)));

    let only_common_name = flags(pair("old", named(&[], Some("127.0.0.1"))));
    let old = RealEtcd::start_https(&only_common_name).await;
    let strategy = old.strategy().ca_file(&ca).identity(&with_name.0, &with_name.1);
    assert_fails(strategy, "a CommonName is not enough").await;

    let mut for_servers = named(&["127.0.0.1"], None);
    for_servers.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let one_way = RealEtcd::start_https(&flags(pair("one-way", for_servers))).await;
    let strategy = one_way.strategy().ca_file(&ca).identity(&with_name.0, &with_name.1);
    assert_fails(strategy, "which must also be valid for client authentication").await;

    // With authentication enabled, a client certificate with a CommonName is rejected, and one without does
    // not identify a user.
    let mut etcd = RealEtcd::start().await;
    enable_users(&etcd).await;
    etcd.kill();
    etcd.restart_https(&flags(pair("server", named(&["127.0.0.1"], None)))).await;
    let password = file("password", "secret-1");
    let strategy =
        |(certificate, key): &(String, String)| etcd.strategy().ca_file(&ca).identity(certificate, key);
    assert_fails(strategy(&with_name).user("media", &password), "a client certificate with a CommonName")
        .await;
    assert_fails(strategy(&without_name), "give user and password-file").await;
    let user = strategy(&without_name).user("media", &password);
    assert!(user.find(&member_of("abc")).await.unwrap().is_empty());
}
