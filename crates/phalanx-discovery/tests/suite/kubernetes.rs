//! Tests the Kubernetes strategy against a fake API server, with every known kind of server failure injected.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::certificates::Authority;
use crate::fake_kubernetes::{FakeKubernetes, Fault, Verb};
use phalanx_base::{DnsName, Entropy};
use phalanx_discovery::{
    BoxFuture, Candidates, Discover, DiscoverContext, IpFamily, Journal, Kubernetes, NotReady, Refresh,
    ResolveError, Resolver, StrategyAddress,
};
use serde_json::{Value, json};
use test_kit::{TimedCommand, poll_async};
use tokio::time::timeout;

/// A resolver that knows only `fake.example`.
struct OneName;

impl Resolver for OneName {
    fn resolve<'a>(&'a self, name: &'a DnsName) -> BoxFuture<'a, Result<Vec<IpAddr>, ResolveError>> {
        Box::pin(async move {
            match name.as_str() {
                "fake.example" => Ok(vec![IpAddr::from([127, 0, 0, 1])]),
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

fn context() -> DiscoverContext {
    DiscoverContext::new(Arc::new(OneName), Arc::new(Counting(AtomicU64::new(0))))
}

fn sockets(found: &Candidates) -> Vec<String> {
    found.iter().map(|candidate| candidate.socket.to_string()).collect()
}

/// Returns an EndpointSlice of the service `media`, with port 7000 and these ready addresses.
fn slice(name: &str, ips: &[&str]) -> Value {
    let endpoint = |ip: &&str| {
        json!({"addresses": [ip], "conditions": {"ready": true, "serving": true, "terminating": false},
            "targetRef": {"kind": "Pod", "namespace": "prod", "name": format!("media-{ip}")}})
    };
    let kind = if ips.iter().any(|ip| ip.contains(':')) { "IPv6" } else { "IPv4" };
    json!({
        "metadata": {"name": name, "labels": {
            "kubernetes.io/service-name": "media",
            "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io",
        }},
        "addressType": kind,
        "endpoints": ips.iter().map(endpoint).collect::<Vec<_>>(),
        "ports": [{"name": "phalanx", "port": 7000, "protocol": "UDP"}],
    })
}

fn pod(name: &str, ip: &str, ready: bool) -> Value {
    json!({
        "metadata": {"name": name, "labels": {"app": "phalanx", "tier": "control"}},
        "spec": {"containers": [{"name": "media", "image": "media", "ports": [{"name": "phalanx", "containerPort": 7100}]}]},
        "status": {"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}],
            "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}]},
    })
}

async fn fake_with(slices: &[(&str, &[&str])]) -> (FakeKubernetes, Kubernetes) {
    let fake = FakeKubernetes::start().await;
    for (name, ips) in slices {
        fake.put("endpointslices", slice(name, ips));
    }
    let strategy = fake.configure(Kubernetes::service("media").unwrap());
    (fake, strategy)
}

#[tokio::test]
async fn slices_of_a_service_are_merged() {
    let (fake, strategy) = fake_with(&[
        ("media-v4", &["10.0.0.1", "10.0.0.2"]),
        ("media-v4-more", &["10.0.0.2", "10.0.0.3"]),
        ("media-v6", &["fd00::1"]),
    ])
    .await;
    let mut other = slice("other", &["10.9.9.9"]);
    other["metadata"]["labels"]["kubernetes.io/service-name"] = json!("other");
    fake.put("endpointslices", other);
    let journal = Journal::default();
    let found = strategy.find(&context().with_journal(journal.clone())).await.unwrap();
    let all = ["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000", "[fd00::1]:7000"];
    assert_eq!(sockets(&found), all);
    let attempts = journal.attempts();
    assert_eq!((attempts.len(), attempts[0].kind), (1, "endpointslices"));
    assert!(attempts[0].name.ends_with("endpointslices?labelSelector=kubernetes.io/service-name=media"));
    assert_eq!(attempts[0].outcome.as_ref().unwrap()[0], "media-v4 10.0.0.1:7000 ready");
    assert!(!format!("{attempts:?}").contains("first"), "the journal must not contain the token");

    let with_family = |family| fake.configure(Kubernetes::service("media").unwrap()).family(family);
    assert_eq!(sockets(&with_family(IpFamily::Ipv6).find(&context()).await.unwrap()), [all[3]]);
    assert_eq!(sockets(&with_family(IpFamily::Ipv4).find(&context()).await.unwrap()), all[..3]);
    let elsewhere = fake.configure(Kubernetes::service("media").unwrap()).namespace("test").unwrap();
    assert!(elsewhere.find(&context()).await.unwrap().is_empty());
}

#[tokio::test]
async fn pods_are_found_by_label_with_ready_ones_first() {
    let fake = FakeKubernetes::start().await;
    fake.put("pods", pod("media-0", "10.0.0.1", false));
    fake.put("pods", pod("media-1", "10.0.0.2", true));
    let mut other = pod("other", "10.0.0.3", true);
    other["metadata"]["labels"]["app"] = json!("other");
    fake.put("pods", other);
    let pods = || fake.configure(Kubernetes::pods("app=phalanx,tier=control").unwrap());
    assert_eq!(sockets(&pods().find(&context()).await.unwrap()), ["10.0.0.2:7100", "10.0.0.1:7100"]);
    let ready = pods().not_ready(NotReady::Exclude).port(9).find(&context()).await.unwrap();
    assert_eq!(sockets(&ready), ["10.0.0.2:9"]);
    let none = pods().port_name("web").find(&context()).await.unwrap();
    assert!(none.is_empty());
}

#[tokio::test]
async fn strategy_address_configures_the_strategy() {
    let (fake, _) = fake_with(&[("media-a", &["10.0.0.1"])]).await;
    fake.put("pods", pod("media-0", "10.0.0.7", true));
    let (ca, token) = (fake.ca_file(), fake.token_file());
    let rest = format!(
        "discover=kubernetes;api=https://127.0.0.1:{};ca-file={};token-file={};refresh=9s",
        fake.port,
        ca.display(),
        token.display()
    );
    for (address, socket) in [
        (format!("phalanx://media.prod:7300;{rest}"), "10.0.0.1:7300"),
        (format!("phalanx://;{rest};namespace=prod;selector=app=phalanx"), "10.0.0.7:7100"),
    ] {
        let strategy = address.parse::<StrategyAddress>().unwrap().strategy().unwrap();
        assert_eq!(sockets(&strategy.find(&context()).await.unwrap()), [socket]);
        assert_eq!(strategy.refresh(), Refresh::Every(Duration::from_secs(9)));
    }
}

#[tokio::test]
async fn pages_are_merged_and_restarted_after_an_expired_token() {
    let (fake, strategy) = fake_with(&[]).await;
    let ip = |number: u32| std::net::Ipv4Addr::from(0x0a00_0000 + number).to_string();
    for number in 0..120 {
        fake.put("endpointslices", slice(&format!("media-{number:03}"), &[&ip(number)]));
    }
    assert_eq!(strategy.find(&context()).await.unwrap().len(), 120);
    let lists = fake.requests(Verb::List);
    assert_eq!(lists.len(), 3);
    assert!(lists.iter().all(|list| list.query["limit"] == "50"));
    assert!(!lists[0].query.contains_key("continue") && lists[2].query["continue"].ends_with("|media-099"));

    for gone in [1, 2] {
        fake.state().requests.clear();
        for _ in 0..gone {
            // In each round, the first page succeeds and the second fails with 410, so the client must
            // restart the list.
            fake.fail(Verb::List, Fault::Body(first_page()));
            fake.fail(Verb::List, Fault::Status(410, None));
        }
        assert_eq!(strategy.find(&context()).await.unwrap().len(), 120, "expired continue tokens: {gone}");
        assert_eq!(fake.requests(Verb::List).len(), 2 * gone + 3);
    }
    for _ in 0..3 {
        fake.fail(Verb::List, Fault::Body(first_page()));
        fake.fail(Verb::List, Fault::Status(410, None));
    }
    let error = strategy.find(&context()).await.unwrap_err().to_string();
    assert!(error.contains("410"), "{error}");
}

/// Returns a list page that has a continue token.
fn first_page() -> String {
    json!({"metadata": {"resourceVersion": "1", "continue": "1|a"}, "items": [slice("stale", &["10.8.8.8"])]})
        .to_string()
}

#[tokio::test]
async fn endless_list_and_oversized_page_are_bounded() {
    let (fake, strategy) = fake_with(&[]).await;
    for _ in 0..100 {
        fake.fail(Verb::List, Fault::Body(first_page()));
    }
    let found = strategy.find(&context()).await.unwrap();
    assert_eq!(sockets(&found), ["10.8.8.8:7000"]);
    assert_eq!(fake.requests(Verb::List).len(), 64);
    fake.state().faults.clear();
    fake.fail(Verb::List, Fault::EndlessLine);
    let error = strategy.find(&context()).await.unwrap_err().to_string();
    assert!(error.contains("longer than 8388608 bytes"), "{error}");
    assert!(fake.endless_bytes() < 24 << 20, "{}", fake.endless_bytes());
}

#[tokio::test]
async fn server_errors_are_descriptive() {
    let (fake, strategy) = fake_with(&[]).await;
    for (fault, fragments) in [
        (
            Fault::Status(403, None),
            vec!["not permitted to list endpointslices in namespace prod", "discovery.k8s.io", "watch"],
        ),
        (Fault::Status(429, Some(1)), vec!["busy (429)"]),
        (Fault::Status(500, None), vec!["500", "injected fault"]),
        (Fault::ProxyPage(503), vec!["busy (503)", "Service Unavailable"]),
        (Fault::ProxyPage(404), vec!["404", "Not Found"]),
        (Fault::Cut, vec!["no response", "127.0.0.1"]),
        (Fault::HalfBody, vec!["no response"]),
        (Fault::BlackHole, vec!["timed out after 2 s"]),
        (Fault::Body("<html>".to_owned()), vec!["invalid response"]),
        (Fault::Body("{\"metadata\":{}}".to_owned()), vec!["invalid response", "resourceVersion"]),
    ] {
        let text = format!("{fault:?}");
        // The client may retry a connection that was closed before any response.
        let times = if matches!(fault, Fault::Cut) { 3 } else { 1 };
        for _ in 0..times {
            fake.fail(Verb::List, fault.clone());
        }
        let journal = Journal::default();
        let error = strategy.find(&context().with_journal(journal.clone())).await.unwrap_err().to_string();
        for fragment in fragments {
            assert!(error.contains(fragment), "{text}: {error}");
        }
        assert!(journal.attempts()[0].outcome.is_err());
        assert!(!error.contains("first"), "the error must not contain the token: {error}");
        fake.state().faults.clear();
    }
    assert!(strategy.find(&context()).await.unwrap().is_empty());
}

#[tokio::test]
async fn token_is_read_at_each_request() {
    let (fake, strategy) = fake_with(&[("media-a", &["10.0.0.1"])]).await;
    assert_eq!(strategy.find(&context()).await.unwrap().len(), 1);
    fake.write_token("second");
    fake.accept_only("second");
    assert_eq!(strategy.find(&context()).await.unwrap().len(), 1);
    assert_eq!(fake.requests(Verb::List).len(), 2, "the new token was used without a retry");
    // If the token is rotated between reading it and sending the request, the request is retried once.
    fake.fail(Verb::List, Fault::Status(401, None));
    assert_eq!(strategy.find(&context()).await.unwrap().len(), 1);
    fake.accept_only("third");
    let error = strategy.find(&context()).await.unwrap_err().to_string();
    assert!(error.contains("401") && error.contains("token-file") && !error.contains("second"), "{error}");
    assert_eq!(fake.requests(Verb::List).len(), 6, "a 401 is retried only once");
    std::fs::write(fake.token_file(), "bad\u{1}token").unwrap();
    let error = strategy.find(&context()).await.unwrap_err().to_string();
    assert!(!error.contains("bad"), "{error}");
    std::fs::remove_file(fake.token_file()).unwrap();
    let error = strategy.find(&context()).await.unwrap_err().to_string();
    assert!(error.contains("cannot read") && error.contains("token-file"), "{error}");
}

#[tokio::test]
async fn untrusted_server_does_not_receive_the_token() {
    let (fake, strategy) = fake_with(&[("media-a", &["10.0.0.1"])]).await;
    let good = std::fs::read(fake.ca_file()).unwrap();
    std::fs::write(fake.ca_file(), Authority::new().pem()).unwrap();
    let error = strategy.find(&context()).await.unwrap_err().to_string();
    assert!(error.contains("cannot be verified with ca-file"), "{error}");
    for invalid in ["", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"] {
        std::fs::write(fake.ca_file(), invalid).unwrap();
        let error = strategy.find(&context()).await.unwrap_err().to_string();
        assert!(error.contains("cannot read"), "{error}");
    }
    std::fs::write(fake.ca_file(), &good).unwrap();
    // Connecting by host name fails, because the server's certificate covers only its IP address.
    let named = fake.configure(Kubernetes::service("media").unwrap());
    let named = named.server(&format!("https://fake.example:{}", fake.port)).unwrap();
    let error = named.find(&context()).await.unwrap_err().to_string();
    assert!(error.contains("certificate"), "{error}");
    let unknown =
        fake.configure(Kubernetes::service("media").unwrap()).server("https://nobody.example").unwrap();
    let error = unknown.find(&context()).await.unwrap_err().to_string();
    assert!(error.contains("nobody.example has no IP address"), "{error}");
    assert!(fake.requests(Verb::List).is_empty(), "no request was sent");
    // The lookup succeeds with the restored CA file, because that file is read again at each lookup.
    assert_eq!(strategy.find(&context()).await.unwrap().len(), 1);
}

#[tokio::test]
async fn watch_wakes_only_when_candidates_change() {
    let (fake, strategy) = fake_with(&[("media-a", &["10.0.0.1"])]).await;
    let context = context();
    assert_eq!(strategy.find(&context).await.unwrap().len(), 1);
    let mut changed = std::pin::pin!(strategy.changed(&context));
    assert!(timeout(Duration::from_millis(500), &mut changed).await.is_err(), "nothing has changed");
    fake.wait_for(Verb::Watch, 1).await;
    let watch = fake.requests(Verb::Watch).remove(0);
    assert_eq!(
        (watch.query["allowWatchBookmarks"].as_str(), watch.query["resourceVersion"].as_str()),
        ("true", "1")
    );
    // None of these changes the candidates: identical endpoints, an endpoint that is no longer ready, another
    // service's slice, and a bookmark.
    fake.put("endpointslices", slice("media-a", &["10.0.0.1"]));
    let mut unready = slice("media-a", &["10.0.0.1"]);
    unready["endpoints"][0]["conditions"] = json!({"ready": false, "serving": false, "terminating": false});
    fake.put("endpointslices", unready);
    let mut other = slice("other", &["10.9.9.9"]);
    other["metadata"]["labels"]["kubernetes.io/service-name"] = json!("other");
    fake.put("endpointslices", other);
    fake.bookmark();
    assert!(timeout(Duration::from_millis(500), &mut changed).await.is_err(), "nothing has changed");
    fake.put("endpointslices", slice("media-b", &["10.0.0.2"]));
    timeout(Duration::from_secs(5), &mut changed).await.expect("a slice was added");
    assert_eq!(sockets(&strategy.find(&context).await.unwrap()), ["10.0.0.2:7000", "10.0.0.1:7000"]);
    assert_eq!(fake.requests(Verb::Watch).len(), 1);

    // A change between a lookup and the next watch, including the first watch, is not missed.
    let fresh = fake.configure(Kubernetes::service("media").unwrap());
    assert_eq!(fresh.find(&context).await.unwrap().len(), 2);
    fake.delete("endpointslices", "media-a");
    timeout(Duration::from_secs(5), fresh.changed(&context))
        .await
        .expect("a slice was deleted before the watch");
    timeout(Duration::from_secs(5), strategy.changed(&context))
        .await
        .expect("a slice was deleted before the watch");
    assert!(
        timeout(Duration::from_millis(500), strategy.changed(&context)).await.is_err(),
        "a change is reported only once"
    );
    let mut changed = std::pin::pin!(strategy.changed(&context));
    assert!(timeout(Duration::from_millis(300), &mut changed).await.is_err());
    fake.delete("endpointslices", "media-b");
    timeout(Duration::from_secs(5), &mut changed).await.expect("a slice was deleted");
    assert!(strategy.find(&context).await.unwrap().is_empty());
}

/// Polls until `condition` is true, and panics after 20 s.
async fn until(what: &str, condition: impl AsyncFnMut() -> bool) {
    poll_async(Duration::from_secs(20), what, condition).await.unwrap();
}

/// Repeats a node's usual cycle (look up, wait for a change, look up again) and checks that the server sees
/// only one list request and one watch.
#[tokio::test]
async fn lookups_share_one_list_and_one_watch() {
    let (fake, strategy) = fake_with(&[("media-a", &["10.0.0.1"])]).await;
    let journal = Journal::default();
    let context = context().with_journal(journal.clone());
    for _ in 0..5 {
        let mut changed = std::pin::pin!(strategy.changed(&context));
        let found = tokio::select! {
            biased;
            found = strategy.find(&context) => found.unwrap(),
            () = &mut changed => panic!("nothing has changed"),
        };
        assert_eq!(sockets(&found), ["10.0.0.1:7000"]);
        assert!(timeout(Duration::from_millis(300), changed).await.is_err());
    }
    let request_counts =
        || (fake.requests(Verb::List).len(), fake.requests(Verb::Watch).len(), fake.state().sessions);
    assert_eq!(request_counts(), (1, 1, 2));
    let last = journal.attempts().pop().unwrap();
    assert!(last.name.ends_with("media (watched)"), "{last:?}");
    assert_eq!(last.outcome.unwrap(), ["media-a 10.0.0.1:7000 ready"]);
    // A change that occurs while no caller is waiting appears in the next lookup.
    fake.put("endpointslices", slice("media-b", &["10.0.0.2"]));
    until("the watch reports the new slice", async || strategy.find(&context).await.unwrap().len() == 2)
        .await;
    assert_eq!(request_counts(), (1, 1, 2));
    fake.cut_watches();
    let has_listed_again = async || {
        strategy.find(&context).await.unwrap();
        fake.requests(Verb::List).len() == 2
    };
    until("a lookup without a watch queries the server", has_listed_again).await;
}

/// Starts a watch, applies `inject`, cuts the connection, and checks that a later change is still reported.
async fn survives(what: &str, inject: impl Fn(&FakeKubernetes)) -> FakeKubernetes {
    let (fake, strategy) = fake_with(&[("media-a", &["10.0.0.1"])]).await;
    let context = context();
    strategy.find(&context).await.unwrap();
    let (fake, ()) = tokio::join!(
        async {
            fake.wait_for(Verb::Watch, 1).await;
            inject(&fake);
            fake.cut_watches();
            fake.wait_for(Verb::Watch, 2).await;
            // The change may occur while no watch is active.
            fake.put("endpointslices", slice("media-b", &["10.0.0.2"]));
            fake
        },
        async {
            let woken = timeout(Duration::from_secs(30), strategy.changed(&context)).await;
            woken.unwrap_or_else(|_| panic!("the watch did not survive {what}"));
        }
    );
    assert_eq!(strategy.find(&context).await.unwrap().len(), 2, "{what}");
    fake
}

#[tokio::test]
async fn disconnected_watch_resumes_without_listing() {
    let fake = survives("a disconnect", |fake| fake.bookmark()).await;
    assert_eq!(fake.requests(Verb::List).len(), 1, "only the first lookup lists");
    let versions: Vec<_> =
        fake.requests(Verb::Watch).iter().map(|watch| watch.query["resourceVersion"].clone()).collect();
    assert_eq!(versions[0], "1");
}

#[tokio::test]
async fn expired_version_triggers_a_new_list() {
    for as_event in [true, false] {
        let fake = survives("an expired version", |fake| {
            let mut state = fake.state();
            state.gone_as_event = as_event;
            state.store.advance();
            state.store.compact();
        })
        .await;
        assert!(fake.requests(Verb::List).len() >= 2, "the objects were listed again");
    }
}

#[tokio::test]
async fn watch_survives_every_server_fault() {
    let faults = [
        Fault::Status(401, None),
        Fault::Status(403, None),
        Fault::Status(429, Some(1)),
        Fault::Status(500, None),
        Fault::ProxyPage(502),
        Fault::Cut,
        Fault::HalfBody,
        Fault::BlackHole,
        Fault::Body("not JSON\n".to_owned()),
        Fault::Body("\n\n\r\n".to_owned()),
        Fault::EndlessLine,
        Fault::ErrorEvent(500),
        Fault::ErrorEvent(429),
    ];
    let each = faults.into_iter().map(|fault| async move {
        let what = format!("{fault:?}");
        let fake = survives(&what, |fake| fake.fail(Verb::Watch, fault.clone())).await;
        // Memory is bounded: socket buffers hold some data, and the client at most one line.
        assert!(fake.endless_bytes() < 16 << 20, "{what}: {}", fake.endless_bytes());
        assert!(fake.requests(Verb::Watch).len() <= 6, "{what}: {}", fake.requests(Verb::Watch).len());
    });
    futures_util::future::join_all(each).await;
}

#[tokio::test]
async fn watch_restarts_back_off() {
    let (fake, strategy) = fake_with(&[]).await;
    for _ in 0..1_000 {
        fake.fail(Verb::Watch, Fault::Body(String::new()));
    }
    let woken = timeout(Duration::from_secs(4), strategy.changed(&context())).await;
    assert!(woken.is_err(), "nothing has changed");
    let watches = fake.requests(Verb::Watch).len();
    assert!((2..=6).contains(&watches), "{watches} watches in four seconds");
}

#[tokio::test]
async fn retry_after_is_honored() {
    let (fake, strategy) = fake_with(&[]).await;
    fake.fail(Verb::List, Fault::Status(429, Some(4)));
    let woken = timeout(Duration::from_secs(3), strategy.changed(&context())).await;
    assert!(
        woken.is_err() && fake.requests(Verb::List).len() == 1,
        "the four-second Retry-After has not elapsed"
    );
    assert!(fake.requests(Verb::Watch).is_empty());
}

/// Checks that the strategy finds the API server through a Pod's environment variables. Environment variables
/// are per process, so the test runs itself as a child process: once with a Pod's environment, and once
/// without any Kubernetes configuration.
#[tokio::test]
async fn the_environment_of_a_pod_names_the_server() {
    const DIRECTORY: &str = "PHALANX_TEST_FOLDER";
    if let Ok(directory) = std::env::var(DIRECTORY) {
        let directory = std::path::Path::new(&directory);
        let strategy = Kubernetes::service("media").unwrap().namespace("prod").unwrap();
        let strategy = strategy.ca_file(directory.join("ca.crt")).token_file(directory.join("token"));
        match strategy.find(&context()).await {
            Ok(found) => println!("found {:?}", sockets(&found)),
            Err(error) => println!("{error}"),
        }
        return;
    }
    let (fake, _) = fake_with(&[("media-a", &["10.0.0.1"])]).await;
    let run = |host: Option<&str>| {
        let mut command = std::process::Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "kubernetes::the_environment_of_a_pod_names_the_server", "--nocapture"]);
        command.env(DIRECTORY, fake.ca_file().parent().unwrap());
        command.env_remove("KUBECONFIG").env("HOME", fake.ca_file().parent().unwrap());
        command.env_remove("KUBERNETES_SERVICE_HOST").env("KUBERNETES_SERVICE_PORT", fake.port.to_string());
        command.envs(host.map(|host| ("KUBERNETES_SERVICE_HOST", host)));
        // The fake server must keep running while the child process runs.
        tokio::task::spawn_blocking(move || {
            String::from_utf8(command.timed_output().unwrap().stdout).unwrap()
        })
    };
    let shown = run(Some("127.0.0.1")).await.unwrap();
    assert!(shown.contains("found [\"10.0.0.1:7000\"]"), "{shown}");
    let shown = run(None).await.unwrap();
    assert!(shown.contains("KUBERNETES_SERVICE_HOST") && shown.contains("give api, ca-file"), "{shown}");
}

/// Writes a kubeconfig with `kubectl`, and runs this test as a child process that uses it.
#[tokio::test]
#[ignore = "needs: kubectl"]
async fn kubectl_sets_up_how_a_cluster_is_reached() {
    const CHILD: &str = "PHALANX_TEST_KUBECONFIG";
    if std::env::var_os(CHILD).is_some() {
        match Kubernetes::service("media").unwrap().find(&context()).await {
            Ok(found) => println!("found {:?}", sockets(&found)),
            Err(error) => println!("{error}"),
        }
        return;
    }
    let (fake, _) = fake_with(&[("media-a", &["10.0.0.1"])]).await;
    let home = tempfile::TempDir::new().unwrap();
    let (ours, other) = (home.path().join(".kube/config"), home.path().join("other"));
    std::fs::create_dir(home.path().join(".kube")).unwrap();
    let kubectl = |arguments: &[&str]| {
        let mut command = std::process::Command::new("kubectl");
        command.arg("config").args(arguments).env("KUBECONFIG", &ours).env("HOME", home.path());
        let done = command.timed_output().unwrap_or_else(|error| {
            panic!(
                "cannot run kubectl ({error}): install the Debian package kubernetes-client, as `cargo \
                 xtask install-tools` does"
            )
        });
        assert!(done.status.success(), "{done:?}");
    };
    let run = |kubeconfig: Option<std::ffi::OsString>| {
        let mut command = std::process::Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "kubernetes::kubectl_sets_up_how_a_cluster_is_reached"]);
        command.args(["--ignored", "--nocapture"]);
        command.env(CHILD, "1").env("HOME", home.path()).env_remove("KUBERNETES_SERVICE_HOST");
        command.env_remove("KUBECONFIG").envs(kubeconfig.map(|paths| ("KUBECONFIG", paths)));
        // The fake server must keep running while the child process runs.
        let ran = tokio::task::spawn_blocking(move || command.timed_output().unwrap().stdout);
        async { String::from_utf8(ran.await.unwrap()).unwrap() }
    };
    let (server, ca) = (format!("--server=https://127.0.0.1:{}", fake.port), fake.ca_file());
    let ca = format!("--certificate-authority={}", ca.display());
    kubectl(&["set-cluster", "one", &server, &ca, "--embed-certs=true"]);
    kubectl(&["set-credentials", "me", "--token=first"]);
    kubectl(&["set-context", "prod", "--cluster=one", "--user=me", "--namespace=prod"]);
    kubectl(&["use-context", "prod"]);
    let shown = run(None).await;
    assert!(shown.contains("found [\"10.0.0.1:7000\"]"), "{shown}");
    // A second file, listed first, selects another context whose user needs an exec plugin.
    let cloud = json!({
        "current-context": "cloud",
        "contexts": [{"name": "cloud", "context": {"cluster": "one", "user": "cloud", "namespace": "prod"}}],
        "users": [{"name": "cloud", "user": {"exec": {"command": "aws"}}}],
    });
    std::fs::write(&other, cloud.to_string()).unwrap();
    let shown = run(Some(std::env::join_paths([&other, &ours]).unwrap())).await;
    assert!(shown.contains("an exec plugin") && shown.contains("kubectl create token"), "{shown}");
    let shown = run(Some(home.path().join("nowhere").into())).await;
    assert!(shown.contains("there is no kubeconfig") && shown.contains("nowhere"), "{shown}");
}
