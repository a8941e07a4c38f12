//! Tests of recorded credentials and of revocations on a running control node.

use std::sync::atomic::{AtomicU64, Ordering};

use phalanx_metadata::Key;
use phalanx_transport::OperatorRole;
use test_kit::until;
use tokio::sync::watch;

use super::public::CredentialState::{self, Revoked, Valid};
use super::record::Renewal;
use super::*;
use crate::peering::node::Running;
use crate::shared::records::{RecordError, RecordTable, Write};
use crate::shared::tables::table;
use crate::testing::{control, secret, setup};
use crate::{Environment, SystemWallClock, WallClock};

const HOUR: Duration = Duration::from_secs(60 * 60);

/// A clock that is ahead by the given number of days.
#[derive(Default)]
struct Clock(AtomicU64);

impl WallClock for Clock {
    fn unix_ms(&self) -> u64 {
        SystemWallClock.unix_ms() + self.0.load(Ordering::Relaxed) * 24 * milliseconds(HOUR)
    }
}

async fn start() -> (Arc<Running>, Certificates, Arc<Clock>) {
    let (mut setup, clock) = (setup(secret(), "c"), Arc::new(Clock::default()));
    setup.environment = Some(Environment { wall_clock: clock.clone(), ..Environment::real().unwrap() });
    let node = control(setup).await;
    let certificates = node.control().certificates.clone();
    certificates.wait_ready().await.unwrap();
    (node, certificates, clock)
}

fn name(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

fn read() -> Permissions {
    Permissions::new(OperatorRole::Read)
}

async fn token(certificates: &Certificates, holder: &str) -> OperatorToken {
    certificates.issue_token(&name(holder), read(), HOUR, "root").await.unwrap().1
}

async fn own_token(certificates: &Certificates, holder: &str) -> OperatorToken {
    certificates.issue_token(&name(holder), read(), HOUR, holder).await.unwrap().1
}

async fn invitation(certificates: &Certificates, holder: &str) -> Certificate {
    invitation_by(certificates, holder, "root").await
}

async fn invitation_by(certificates: &Certificates, holder: &str, issuer: &str) -> Certificate {
    let signed = certificates.issue_invitation(&name(holder), Some(read()), [1; 32], HOUR, issuer).await;
    certificates.credential.read_passport("media", &signed.unwrap()).unwrap()
}

fn states(certificates: &Certificates) -> Vec<CredentialState> {
    certificates.credentials().iter().map(|status| status.state).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_and_invitations_are_revoked_one_by_one() {
    let (node, certificates, _) = start().await;
    let tokens = [token(&certificates, "board").await, token(&certificates, "board").await];
    let (_, unrecorded) = certificates.make_token(&name("board"), read(), 2 * HOUR).unwrap();
    let invitation = invitation(&certificates, "night").await;
    let listed = certificates.credentials();
    for status in [&listed[0], &listed[2]] {
        assert!(certificates.revoke_credential(&status.id).await.unwrap());
    }
    assert!(!certificates.revoke_credential("absent").await.unwrap());
    assert_eq!(states(&certificates), [Revoked, Valid, Revoked]);
    let is_valid = |token| certificates.check_token(token).is_ok();
    assert_eq!([&tokens[0], &tokens[1], &unrecorded].map(is_valid), [false, true, true]);
    let refused = certificates.enrol(&invitation, [2; 32]).await.unwrap_err().to_string();
    assert!(refused.contains("was revoked"), "{refused}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_one_of_two_concurrent_enrolments_succeeds() {
    let (node, certificates, _) = start().await;
    let invitation = invitation(&certificates, "night").await;
    let (one, other) =
        tokio::join!(certificates.enrol(&invitation, [2; 32]), certificates.enrol(&invitation, [3; 32]));
    assert_ne!(one.is_ok(), other.is_ok());
    assert_eq!(certificates.list()[0].issuer.as_deref(), Some("root"));
    node.shutdown().await;
}

async fn join_token(certificates: &Certificates, key: u8, count: Option<u32>) -> Certificate {
    let signed = certificates.issue_join_token([key; 32], HOUR, count, "root").await.unwrap();
    certificates.credential.read_passport("media", &signed).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn join_token_admits_only_unused_names_up_to_its_count() {
    let (node, certificates, _) = start().await;
    let join = join_token(&certificates, 1, Some(2)).await;
    let redeem = async |worker, key| {
        certificates.redeem_join_token(&join, &name(worker), [key; 32]).await.map_err(|it| it.to_string())
    };
    let invited = invitation(&certificates, "invited").await;
    certificates.revoke(&name("gone")).await.unwrap();
    assert!(redeem("gone", 2).await.unwrap_err().contains("gone was revoked"));
    assert!(redeem("invited", 2).await.unwrap_err().contains("is taken"));
    assert!(certificates.enrol(&join, [2; 32]).await.is_err(), "a join token must not yield a login");
    assert!(certificates.redeem_join_token(&invited, &name("w"), [2; 32]).await.is_err());

    let (one, other) = tokio::join!(redeem("twin", 2), redeem("twin", 3));
    assert_ne!(one.is_ok(), other.is_ok());
    let (second, third) = tokio::join!(redeem("second", 4), redeem("third", 5));
    assert_ne!(second.is_ok(), third.is_ok());
    assert_eq!((redeem("twin", 2).await, redeem("twin", 3).await), (one, other), "a retry changes nothing");
    assert_eq!(states(&certificates), [Valid, CredentialState::Used]);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_token_admits_only_temporary_workers_whose_certificates_end_with_their_records() {
    let (node, certificates, clock) = start().await;
    let read = |signed| certificates.credential.read_passport("media", &signed).unwrap();
    let token = read(certificates.issue_join_token([1; 32], 240 * HOUR, None, "root").await.unwrap());
    let daily = read(certificates.issue_join_token([2; 32], 24 * HOUR, None, "root").await.unwrap());
    certificates.redeem_join_token(&daily, &name("lasting"), [3; 32]).await.unwrap();
    assert!(!certificates.forget_temporary(&name("lasting")).await.unwrap());
    clock.0.store(5, Ordering::Relaxed);
    assert!(certificates.redeem_join_token(&token, &name("w"), [4; 32]).await.is_err());
    let certificate = read(certificates.admit_temporary(&token, &name("w"), [4; 32]).await.unwrap());
    assert_eq!(read(certificates.admit_temporary(&token, &name("w"), [4; 32]).await.unwrap()), certificate);
    clock.0.store(6, Ordering::Relaxed);
    assert!(certificates.registry.check(&certificate).is_ok());
    assert!(certificates.forget_temporary(&name("w")).await.unwrap());
    assert!(certificates.registry.check(&certificate).is_err());
    assert!(certificates.list().iter().all(|status| status.name != name("w")));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_or_expired_join_token_admits_no_one_and_its_workers_stay() {
    let (node, certificates, clock) = start().await;
    let redeem = async |token, worker| {
        certificates.redeem_join_token(token, &name(worker), [9; 32]).await.map_err(|it| it.to_string())
    };
    let by_id = join_token(&certificates, 1, None).await;
    let id = certificates.credentials()[0].id.clone();
    let (by_name, late) =
        (join_token(&certificates, 2, None).await, join_token(&certificates, 3, None).await);
    let invitation = certificates.credential.read_passport("media", &redeem(&by_id, "early").await.unwrap());
    certificates.revoke_credential(&id).await.unwrap();
    certificates.revoke(&by_name.name).await.unwrap();
    for token in [&by_id, &by_name] {
        assert!(redeem(token, "w").await.unwrap_err().starts_with("the join token was revoked"));
    }
    assert_eq!(certificates.validate_invitation(&invitation.unwrap()), Ok(()));
    clock.0.store(1, Ordering::Relaxed);
    assert!(redeem(&late, "w").await.unwrap_err().starts_with("the join token has expired"));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_operator_cannot_issue_until_it_has_a_new_credential() {
    let (node, certificates, _) = start().await;
    let own = async || certificates.issue_token(&name("anna"), read(), HOUR, "anna").await;
    token(&certificates, "anna").await;
    certificates.revoke(&name("anna")).await.unwrap();
    assert_eq!(own().await.unwrap_err().to_string(), "anna was revoked");
    token(&certificates, "anna").await;
    own().await.unwrap();
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clock_jump_loses_no_record_or_revocation_and_extends_no_lifetime() {
    let (node, certificates, clock) = start().await;
    let (by_id, by_name) = (token(&certificates, "a").await, token(&certificates, "b").await);
    certificates.revoke_credential(&certificates.credentials()[0].id).await.unwrap();
    certificates.revoke(&name("b")).await.unwrap();
    clock.0.store(1_000, Ordering::Relaxed);
    certificates.enrol(&invitation(&certificates, "c").await, [2; 32]).await.unwrap();
    assert_eq!(certificates.credentials().len(), 3);
    let from_the_future = token(&certificates, "d").await;
    clock.0.store(0, Ordering::Relaxed);
    certificates.revoke(&name("d")).await.unwrap();
    for token in [by_id, by_name, from_the_future] {
        assert!(certificates.check_token(&token).is_err(), "{token:?}");
    }
    let (token, invitation) = (token(&certificates, "d").await, invitation(&certificates, "d").await);
    assert_eq!(certificates.check_token(&token), Ok(()));
    assert!(token.until_unix_ms.max(invitation.until_unix_ms) <= clock.unix_ms() + milliseconds(HOUR));
    certificates.enrol(&invitation, [3; 32]).await.unwrap();
    let login = certificates.stored("d").0.unwrap().certificate.unwrap();
    assert!(login.until_unix_ms <= clock.unix_ms() + milliseconds(CERTIFICATE_LIFETIME));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn late_revocation_covers_what_the_holder_issued_to_itself_meanwhile() {
    let (node, certificates, clock) = start().await;
    for holder in ["anna", "ben"] {
        certificates.enrol(&invitation(&certificates, holder).await, [2; 32]).await.unwrap();
    }
    let revoked_at = clock.unix_ms() + milliseconds(HOUR);
    clock.0.store(1, Ordering::Relaxed);
    let token = own_token(&certificates, "anna").await;
    let unused = invitation_by(&certificates, "anna", "anna").await;
    certificates.enrol(&invitation_by(&certificates, "ben", "ben").await, [3; 32]).await.unwrap();
    for holder in ["anna", "ben"] {
        let key = revocations::key_of_name(holder, revoked_at);
        certificates.records.commit(Write::new().put(REVOCATIONS, &key, revocations::VALUE)).await.unwrap();
        assert!(certificates.issue_token(&name(holder), read(), HOUR, holder).await.is_err(), "{holder}");
    }
    assert!(certificates.check_token(&token).is_err());
    assert!(certificates.enrol(&unused, [3; 32]).await.is_err());
    assert!(certificates.list().iter().all(|status| status.is_revoked));
    assert!(!states(&certificates).contains(&Valid));

    certificates.enrol(&invitation(&certificates, "anna").await, [4; 32]).await.unwrap();
    certificates.enrol(&invitation_by(&certificates, "anna", "anna").await, [5; 32]).await.unwrap();
    assert_eq!(certificates.check_token(&own_token(&certificates, "anna").await), Ok(()));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn revoking_a_used_invitation_covers_what_its_login_issued_to_itself() {
    let (node, certificates, clock) = start().await;
    let first = invitation(&certificates, "ben").await;
    certificates.enrol(&first, [2; 32]).await.unwrap();
    certificates.enrol(&invitation_by(&certificates, "ben", "ben").await, [3; 32]).await.unwrap();
    clock.0.store(1, Ordering::Relaxed);
    let tokens = [own_token(&certificates, "ben").await, token(&certificates, "ben").await];
    assert!(certificates.revoke_credential(&issued::Claims::Invitation(first).id()).await.unwrap());
    assert!(certificates.list()[0].is_revoked);
    assert_eq!(tokens.map(|token| certificates.check_token(&token).is_ok()), [false, true]);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_in_any_table_reaches_the_others() {
    let (node, certificates, _) = start().await;
    let Certificates { metadata, records, .. } = &certificates;
    let gossiped = |key: &str| Key::new(table(revocations::GOSSIPED.0), key).unwrap();
    let key = |name| revocations::key_of_name(name, 7);
    metadata.set(gossiped(&key("a")), revocations::VALUE).await.unwrap();
    let write = Write::new().put(PASSPORTS, "b", Record::revoked(None, 7).encode());
    records.commit(write.put(REVOCATIONS, &key("c"), revocations::VALUE)).await.unwrap();
    for name in ["a", "b", "c"] {
        until("every table has the revocation", async || {
            metadata.value(gossiped(&key(name))).await.is_some()
                && records.get(REVOCATIONS, &key(name)).is_some()
                && certificates.stored(name).0.is_some_and(|record| record.is_revoked)
        })
        .await;
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_has_never_caught_up_does_not_judge_tokens() {
    let (node, certificates, clock) = start().await;
    let token = token(&certificates, "board").await;
    let (status, receiver) = watch::channel(certificates.records.status().borrow().to_owned());
    status.send_modify(|status| status.is_known = false);
    let registry = CertificateRegistry::new(clock, certificates.metadata.sync_state(), receiver, false);
    let blank = Certificates { registry, ..certificates };
    assert_eq!(blank.check_token(&token), Err(CertificateChangeError::NotCaughtUp));
    let catch_up = async { status.send_modify(|status| status.is_known = true) };
    assert_eq!(tokio::join!(biased; blank.wait_ready(), catch_up).0, Ok(()));
    assert_eq!(blank.check_token(&token), Ok(()));
    node.shutdown().await;
}

async fn log_in(certificates: &Certificates, invitation: &Certificate) -> Certificate {
    let signed = certificates.enrol(invitation, [2; 32]).await.unwrap();
    certificates.credential.read_passport("media", &signed).unwrap()
}

async fn renew(certificates: &Certificates, login: &Certificate) -> Option<Certificate> {
    let signed = certificates.renew(login).await.ok()?;
    Some(certificates.credential.read_passport("media", &signed).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn login_renews_itself_until_it_is_revoked_or_has_expired() {
    let (_node, certificates, clock) = start().await;
    let first = log_in(&certificates, &invitation(&certificates, "night").await).await;
    let idle = log_in(&certificates, &invitation(&certificates, "idle").await).await;

    let mut login = first.clone();
    for day in (20..=400).step_by(20) {
        clock.0.store(day, Ordering::Relaxed);
        login = renew(&certificates, &login).await.unwrap();
    }
    assert_eq!(login.clone().issued(login.issued_unix_ms, first.until_unix_ms), first);
    assert!(renew(&certificates, &first).await.is_none() && renew(&certificates, &idle).await.is_none());

    assert!(certificates.allow_renewal(&login.name, false).await.unwrap());
    assert!(renew(&certificates, &login).await.is_none());
    assert!(certificates.allow_renewal(&login.name, true).await.unwrap());
    assert!(renew(&certificates, &login).await.is_some());

    certificates.revoke(&login.name).await.unwrap();
    assert!(renew(&certificates, &login).await.is_none() && certificates.registry.check(&login).is_err());
    assert!(!certificates.allow_renewal(&login.name, true).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn lifetime_of_an_invitation_limits_the_login_and_its_tokens() {
    let (_node, certificates, _) = start().await;
    let invitation = invitation(&certificates, "guest").await;
    certificates.limit_login(&invitation.name, invitation.key, Some(HOUR / 2)).await.unwrap();
    assert_eq!(states(&certificates), [Valid]);

    let login = log_in(&certificates, &invitation).await;
    assert!(login.until_unix_ms <= SystemWallClock.unix_ms() + milliseconds(HOUR / 2));
    assert!(renew(&certificates, &login).await.is_none());
    assert!(own_token(&certificates, "guest").await.until_unix_ms <= login.until_unix_ms + 1_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn login_on_the_terms_of_0_1_14_ends_until_an_admin_allows_its_renewal() {
    let (_node, certificates, _) = start().await;
    let invitation = invitation(&certificates, "guest").await;
    certificates.limit_login(&invitation.name, invitation.key, None).await.unwrap();

    let login = log_in(&certificates, &invitation).await;
    assert!(login.until_unix_ms <= SystemWallClock.unix_ms() + milliseconds(CERTIFICATE_LIFETIME));
    assert_eq!(certificates.registry.record("guest").unwrap().terms.renewal, Renewal::Undecided);
    assert!(renew(&certificates, &login).await.is_none());

    assert!(certificates.allow_renewal(&login.name, true).await.unwrap());
    assert!(renew(&certificates, &login).await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn lifetime_that_0_1_15_has_stored_counts_as_a_feature_in_use() {
    let (node, certificates, _) = start().await;
    let releases = node.control().releases.clone();
    for (name, lifetime) in [("default", None), ("chosen", Some(HOUR))] {
        assert!(!certificates.has_chosen_lifetimes());
        let invitation = invitation(&certificates, name).await;
        certificates.limit_login(&invitation.name, invitation.key, lifetime).await.unwrap();
    }

    let mut changes = certificates.records.changes();
    changes.wait_for(|_| releases.is_in_use(&LOGIN_TERMS)).await.unwrap();

    // A node of 0.1.15 drops the record when it restores a snapshot.
    let forget =
        || Ok::<_, RecordError>((Write::new().delete(RecordTable::new("used-features"), "--lifetime"), ()));
    certificates.records.update(forget).await.unwrap();
    changes.wait_for(|_| releases.is_in_use(&LOGIN_TERMS)).await.unwrap();
}

#[test]
fn terms_follow_the_bytes_that_an_earlier_version_reads() {
    let earlier = Record {
        origin: record::Origin { secret: Some([7; 32]), ..Default::default() },
        ..Record::revoked(None, 5)
    };
    let record = Record { terms: Terms { renewal: Renewal::Allowed, is_used_late: true }, ..earlier.clone() };

    assert_eq!(record.encode(), [&earlier.encode()[..], &[1, 1]].concat());
    assert_eq!(Record::decode(&record.encode()), record);
    assert_eq!(Record::decode(&earlier.encode()).terms.renewal, Renewal::Undecided);
}
