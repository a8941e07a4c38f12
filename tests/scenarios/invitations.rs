//! An invited worker keeps a valid certificate as long as it connects occasionally.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use phalanx::{
    CertificateKey, CertificateKind, Control, Environment, Login, MemoryStore, NodeId, Secret, Store,
    SystemEntropy, SystemWallClock, WallClock, Worker, kept_login,
};
use tests::until;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The system clock plus an offset in milliseconds that the test advances.
#[derive(Default)]
struct Clock(AtomicU64);

impl Clock {
    fn advance(&self, time: Duration) {
        self.0.fetch_add(u64::try_from(time.as_millis()).unwrap(), Ordering::Relaxed);
    }
}

impl WallClock for Clock {
    fn unix_ms(&self) -> u64 {
        SystemWallClock.unix_ms() + self.0.load(Ordering::Relaxed)
    }
}

fn invitation(control: &Control, name: &NodeId) -> Login {
    let (certificates, key) = (control.certificates(), CertificateKey::generate(&SystemEntropy::new()));
    let signed = certificates.invite_worker(name, key.public(), DAY).unwrap();
    let address = format!("phalanx://{}", control.local_addr()).parse().unwrap();
    Login::new(control.cluster_name(), certificates.control_public(), signed, key, vec![address]).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn invited_worker_renews_certificate_weekly_and_rejoins_after_months() {
    let (clock, store) = (Arc::new(Clock::default()), Arc::new(MemoryStore::default()));
    let secret = Secret::generate(&SystemEntropy::new());
    let environment = || Environment { wall_clock: clock.clone(), ..Environment::real().unwrap() };
    let control = Control::builder("invited", &secret).id("invited-c1").listen("127.0.0.1:0");
    let control = control.environment(environment()).start().await.unwrap();
    let name = NodeId::new("invited-w1").unwrap();
    let invitation = invitation(&control, &name);
    let stored = || kept_login(store.as_ref()).unwrap().map(|login| login.passport().clone());
    let mut last = None;
    for away in [Duration::ZERO, 8 * DAY, 120 * DAY] {
        clock.advance(away);
        let store: Arc<dyn Store> = store.clone();
        let builder = Worker::invited(&invitation).environment(Environment { store, ..environment() });
        let worker = builder.listen("127.0.0.1:0").start().await.unwrap();
        until("the worker is hosted", async || worker.owner().is_some()).await;
        until("the worker has a new certificate", async || {
            stored().is_some_and(|now| Some(&now) != last.as_ref())
        })
        .await;
        let present = stored().unwrap();
        assert_eq!((&present.name, present.kind), (&name, CertificateKind::Passport));
        assert!(
            last.is_none_or(|last| last.key == present.key && last.until_unix_ms < present.until_unix_ms)
        );
        until("the control node lists the new certificate", async || {
            let listed = control.certificates().list();
            listed.iter().any(|status| status.passport.as_ref() == Some(&present))
        })
        .await;
        last = Some(present);
        worker.shutdown().await;
    }
    control.shutdown().await;
}
