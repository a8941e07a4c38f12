//! Tests against a real node that a read-only operator is denied every other request. The requests are
//! enumerated by a chain of exhaustive matches, so a new request does not compile until it is added here.

use std::time::Duration;

use phalanx::{
    Class, Config, Control, Count, JobSpec, Labels, Login, NodeId, Permissions, Secret, SystemEntropy,
};
use phalanx_topics::{Filter, TopicName};

use super::*;
use crate::audit::AuditQuery;
use crate::certificates::CertificateRequest;
use crate::message::Envelope;
use crate::tokens::TokenRequest;
use crate::{AskError, Client, Denied, EventsAsked, Failure, Publication, Request, Server};

#[derive(Debug)]
enum AnyRequest {
    V1(Request),
    V2(RequestV2),
}

fn v1_requirement(request: &Request) -> Requirement {
    match request {
        // `Calls` needs only `read`, because each call is authorized individually.
        Request::Status | Request::Nodes | Request::Node(_) | Request::Events { .. } | Request::Calls => READ,
        Request::Jobs | Request::Job(_) => READ,
        Request::ApplyJob(spec) => Requirement::JobAndClass(spec.name.clone(), spec.class.name.clone()),
        Request::RemoveJob(name) => Requirement::Job(name.clone()),
        Request::Join(_)
        | Request::Leave
        | Request::Remove(_)
        | Request::Forget(_)
        | Request::Publish { .. }
        | Request::SetLabels { .. } => ADMIN,
    }
}

fn v2_requirement(request: &RequestV2) -> Requirement {
    match request {
        RequestV2::Calls { .. } | RequestV2::Notices | RequestV2::Events(_) | RequestV2::Missing { .. } => {
            READ
        }
        RequestV2::Topics(request) => match request {
            TopicRequest::Status { .. } => READ,
            TopicRequest::Publish(_) | TopicRequest::Subscribe(_) | TopicRequest::Retained { .. } => {
                class::<TopicQuestions>()
            }
        },
        RequestV2::Mqtt(request) => match request {
            MqttRequest::Clients { .. }
            | MqttRequest::Sessions { .. }
            | MqttRequest::Held { .. }
            | MqttRequest::Rules { .. } => READ,
            MqttRequest::Kick(_)
            | MqttRequest::Password(_)
            | MqttRequest::UserPassword(_)
            | MqttRequest::Allow(_)
            | MqttRequest::Revoke(_) => ADMIN,
        },
        RequestV2::Passports(request) => match request {
            CertificateRequest::Enrol { .. }
            | CertificateRequest::Join { .. }
            | CertificateRequest::JoinTemporarily { .. } => Requirement::Invitation,
            CertificateRequest::Invite { .. }
            | CertificateRequest::InviteWorker { .. }
            | CertificateRequest::InviteWorkers { .. }
            | CertificateRequest::List { .. }
            | CertificateRequest::Revoke(_) => ADMIN,
        },
        RequestV2::Audit(_) => ADMIN,
        // A known operation is authorized by its own declaration. Any other only gets `NotUnderstood`.
        RequestV2::Operation(_) => READ,
        RequestV2::Tokens(request) => match request {
            // The handler limits the token to the caller's own permissions.
            TokenRequest::Own { .. } => READ,
            TokenRequest::ForOperator { .. } => ADMIN,
        },
    }
}

fn node() -> NodeId {
    NodeId::new("w").unwrap()
}

fn job() -> JobSpec {
    let class = Class { name: PROCESS_CLASS.into(), version: 1 };
    JobSpec::new("web".parse().unwrap(), class, Bytes::new(), Count::Exactly(1))
}

/// Returns a sample of the `Request` variant that follows that of `last`, or of the first variant if `last`
/// is `None`.
fn after(last: Option<&Request>) -> Option<Request> {
    Some(match last {
        None => Request::Status,
        Some(Request::Status) => Request::Nodes,
        Some(Request::Nodes) => Request::Node(node()),
        Some(Request::Node(_)) => Request::Events { since: None },
        Some(Request::Events { .. }) => Request::Join(vec!["127.0.0.1:1".parse().unwrap()]),
        Some(Request::Join(_)) => Request::Leave,
        Some(Request::Leave) => Request::Remove(node()),
        Some(Request::Remove(_)) => Request::Forget(node()),
        Some(Request::Forget(_)) => Request::Publish { name: "n".into(), payload: Bytes::new() },
        Some(Request::Publish { .. }) => Request::Calls,
        Some(Request::Calls) => Request::Jobs,
        Some(Request::Jobs) => Request::Job("web".parse().unwrap()),
        Some(Request::Job(_)) => Request::ApplyJob(Box::new(job())),
        Some(Request::ApplyJob(_)) => Request::RemoveJob("web".parse().unwrap()),
        Some(Request::RemoveJob(_)) => Request::SetLabels { node: node(), labels: Some(Labels::default()) },
        Some(Request::SetLabels { .. }) => return None,
    })
}

fn after_topics(last: Option<&TopicRequest>) -> Option<TopicRequest> {
    let (topic, filter) = (TopicName::new("a").unwrap(), Filter::new("#").unwrap());
    Some(match last {
        None => TopicRequest::Publish(Publication::new(topic, "m")),
        Some(TopicRequest::Publish(_)) => TopicRequest::Subscribe(vec![filter]),
        Some(TopicRequest::Subscribe(_)) => TopicRequest::Status { after: None },
        Some(TopicRequest::Status { .. }) => TopicRequest::Retained { filter, after: None },
        Some(TopicRequest::Retained { .. }) => return None,
    })
}

fn after_mqtt(last: Option<&MqttRequest>) -> Option<MqttRequest> {
    let rule = || {
        let rule = phalanx::TopicRule::new(phalanx::Who::Anyone, phalanx::TopicAction::Both, "a").unwrap();
        crate::mqtt::WireRule::from_rule(&rule).unwrap()
    };
    Some(match last {
        None => MqttRequest::Clients { only: None, after: None },
        Some(MqttRequest::Clients { .. }) => MqttRequest::Kick("c".into()),
        Some(MqttRequest::Kick(_)) => MqttRequest::Password("c".into()),
        Some(MqttRequest::Password(_)) => MqttRequest::Rules { after: None },
        Some(MqttRequest::Rules { .. }) => MqttRequest::Allow(rule()),
        Some(MqttRequest::Allow(_)) => MqttRequest::Revoke(rule()),
        Some(MqttRequest::Revoke(_)) => MqttRequest::UserPassword("u".into()),
        Some(MqttRequest::UserPassword(_)) => MqttRequest::Sessions { only: None, after: None },
        Some(MqttRequest::Sessions { .. }) => MqttRequest::Held { only: None, after: None },
        Some(MqttRequest::Held { .. }) => return None,
    })
}

fn after_certificates(last: Option<&CertificateRequest>) -> Option<CertificateRequest> {
    let (name, permissions, key) = (node(), Permissions::new(OperatorRole::Admin), [7; 32]);
    Some(match last {
        None => CertificateRequest::Invite { name, permissions, key, lifetime_ms: 1 },
        Some(CertificateRequest::Invite { .. }) => CertificateRequest::Enrol { key },
        Some(CertificateRequest::Enrol { .. }) => CertificateRequest::List { after: None },
        Some(CertificateRequest::List { .. }) => CertificateRequest::Revoke(name),
        Some(CertificateRequest::Revoke(_)) => CertificateRequest::InviteWorker { name, key, lifetime_ms: 1 },
        Some(CertificateRequest::InviteWorker { .. }) => {
            CertificateRequest::InviteWorkers { key, lifetime_ms: 1, count: None }
        }
        Some(CertificateRequest::InviteWorkers { .. }) => CertificateRequest::Join { name, key },
        Some(CertificateRequest::Join { .. }) => CertificateRequest::JoinTemporarily { name, key },
        Some(CertificateRequest::JoinTemporarily { .. }) => return None,
    })
}

fn after_v2(last: Option<&RequestV2>) -> Option<RequestV2> {
    Some(match last {
        None => RequestV2::Calls { wire: 2 },
        Some(RequestV2::Calls { .. }) => RequestV2::Notices,
        Some(RequestV2::Notices) => RequestV2::Events(EventsAsked::default()),
        Some(RequestV2::Events(_)) => RequestV2::Missing { worker: None, after: None },
        Some(RequestV2::Missing { .. }) => RequestV2::Topics(after_topics(None)?),
        Some(RequestV2::Topics(request)) => match after_topics(Some(request)) {
            Some(request) => RequestV2::Topics(request),
            None => RequestV2::Mqtt(after_mqtt(None)?),
        },
        Some(RequestV2::Mqtt(request)) => match after_mqtt(Some(request)) {
            Some(request) => RequestV2::Mqtt(request),
            None => RequestV2::Passports(after_certificates(None)?),
        },
        Some(RequestV2::Passports(request)) => match after_certificates(Some(request)) {
            Some(request) => RequestV2::Passports(request),
            None => RequestV2::Audit(AuditQuery::default()),
        },
        Some(RequestV2::Audit(_)) => {
            RequestV2::Tokens(TokenRequest::Own { permissions: None, lifetime_ms: 1 })
        }
        Some(RequestV2::Tokens(TokenRequest::Own { .. })) => RequestV2::Tokens(TokenRequest::ForOperator {
            name: node(),
            permissions: Permissions::new(OperatorRole::Read),
            lifetime_ms: 1,
        }),
        Some(RequestV2::Tokens(TokenRequest::ForOperator { .. })) => {
            let (name, parameters) = ("unknown".into(), "{}".into());
            RequestV2::Operation(Envelope { name, parameters, trace: None, body: Bytes::new() })
        }
        Some(RequestV2::Operation(_)) => return None,
    })
}

/// Returns one request of every type.
fn all() -> Vec<AnyRequest> {
    let v1 = std::iter::successors(after(None), |last| after(Some(last))).map(AnyRequest::V1);
    let v2 = std::iter::successors(after_v2(None), |last| after_v2(Some(last))).map(AnyRequest::V2);
    v1.chain(v2).collect()
}

struct Cluster {
    control: Control,
    _server: Server,
    secret: Secret,
}

impl Cluster {
    async fn start() -> Self {
        test_kit::start_watchdog();
        test_kit::raise_open_file_limit();
        let secret = Secret::generate(&SystemEntropy::new());
        let control =
            Control::builder("media", &secret).id("c").listen("127.0.0.1:0").config(Config::local());
        let control = control.start().await.unwrap();
        let server = Server::start(&control, None);
        Self { control, _server: server, secret }
    }

    async fn login(&self, name: &str, permissions: Permissions) -> Login {
        let address = self.control.local_addr().to_string().parse().unwrap();
        let mut admin = Client::connect_network("media", &self.secret, &[address]).await.unwrap();
        let name = NodeId::new(name).unwrap();
        let invitation = admin.invite(name, permissions, Duration::from_secs(60)).await.unwrap();
        let mut invited = Client::connect_as(&invitation, &[]).await.unwrap();
        let refused = invited.status().await.unwrap_err().to_string();
        assert!(refused.contains("phalanx login"), "an invitation must not grant read access: {refused}");
        invited.enrol(&invitation).await.unwrap()
    }
}

async fn refusal(client: &mut Client, request: AnyRequest) -> Option<Failure> {
    let error = match request {
        AnyRequest::V1(request) => client.request(request).await.err(),
        AnyRequest::V2(request) => client.request_v2(&request).await.err(),
    };
    match error {
        Some(AskError::Failed(failure)) => Some(failure),
        None => None,
        Some(other) => panic!("{other}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn read_only_operator_is_denied_every_other_request() {
    let cluster = Cluster::start().await;
    for role in [OperatorRole::Read, OperatorRole::Logs] {
        check_only_reads(&cluster.login(role.as_str(), Permissions::new(role)).await).await;
    }
    cluster.control.shutdown().await;
}

async fn check_only_reads(login: &Login) {
    let mut refused = 0;
    for request in all() {
        let text = format!("{request:?}");
        let (required, forwarded) = match &request {
            AnyRequest::V1(request) => (v1_requirement(request), None),
            AnyRequest::V2(request) => (v2_requirement(request), forwarding_requirement(request)),
        };
        assert!(forwarded.is_none_or(|forwarded| forwarded == required), "{text}");
        let mut client = Client::connect_as(login, &[]).await.unwrap();
        let failure = refusal(&mut client, request).await;
        let denied = failure.as_ref().and_then(|failure| Denied::of(&failure.message));
        match required {
            Requirement::Role(OperatorRole::Read) => assert_eq!(denied, None, "{text}"),
            Requirement::Invitation => assert!(failure.unwrap().message.contains("invitation"), "{text}"),
            required => {
                refused += 1;
                let missing = if required == ADMIN { OperatorRole::Admin } else { OperatorRole::Run };
                assert_eq!(denied.unwrap_or_else(|| panic!("{text}: {failure:?}")).needs, missing, "{text}");
            }
        }
    }
    assert!(refused >= 18, "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn join_token_is_refused_everything_but_a_new_worker() {
    let cluster = Cluster::start().await;
    let admin = cluster.login("admin", Permissions::new(OperatorRole::Admin)).await;
    let mut admin = Client::connect_as(&admin, &[]).await.unwrap();
    let token = {
        let key = phalanx::CertificateKey::generate(&SystemEntropy::new());
        let request =
            CertificateRequest::InviteWorkers { key: key.public(), lifetime_ms: 600_000, count: None };
        admin.request_certificates(request).await.unwrap().into_invitation(key).unwrap()
    };
    let is_join = |request: &AnyRequest| {
        use CertificateRequest::{Join, JoinTemporarily};
        matches!(request, AnyRequest::V2(RequestV2::Passports(Join { .. } | JoinTemporarily { .. })))
    };
    for request in all().into_iter().filter(|request| !is_join(request)) {
        let (mut client, text) = (Client::connect_as(&token, &[]).await.unwrap(), format!("{request:?}"));
        assert!(refusal(&mut client, request).await.is_some(), "{text}");
    }
    let mut client = Client::connect_as(&token, &[]).await.unwrap();
    let key = || phalanx::CertificateKey::generate(&SystemEntropy::new());
    let refused = client.redeem_join_token(&token, cluster.control.id().clone(), key()).await.unwrap_err();
    assert!(refused.to_string().contains("is taken"), "{refused}");
    let invitation = client.redeem_join_token(&token, "new".parse().unwrap(), key()).await.unwrap();
    assert_eq!(invitation.passport().role, phalanx::Role::Worker);
    cluster.control.shutdown().await;
}

/// An operator's calls through the gateway reach the workers' job classes and other control nodes' request
/// handlers. They must therefore pass the same permission checks as the operator's other requests.
#[tokio::test(flavor = "multi_thread")]
async fn calls_require_the_permission_for_their_class() {
    let cluster = Cluster::start().await;
    let reader = cluster.login("reader", Permissions::new(OperatorRole::Read)).await;
    let calls = Client::connect_as(&reader, &[]).await.unwrap().calls().await.unwrap();
    let worker = calls.worker(cluster.control.id());
    worker.info().await.unwrap();
    let missing = |error: &phalanx::OperationError| {
        Denied::of(error.reason().and_then(|reason| reason.gateway_refusal()).unwrap()).unwrap().needs
    };
    assert_eq!(missing(&worker.standby().await.unwrap_err()), OperatorRole::Admin);
    assert_eq!(missing(&worker.set_labels(Labels::default()).await.unwrap_err()), OperatorRole::Admin);
    assert_eq!(
        worker.task_notes(true).await.unwrap(),
        None,
        "notes are withheld because they may contain passwords"
    );
    let audit = calls.audit_of(cluster.control.id(), 0, None).await.unwrap_err();
    assert_eq!(Denied::of(&audit.message).unwrap().needs, OperatorRole::Admin);
    cluster.control.shutdown().await;
}

#[test]
fn only_an_admin_may_call_the_built_in_classes_of_batches() {
    for class in
        ["activity", "chunks", "courier", "peers", "runner"].map(|name| format!("phalanx.batch-{name}"))
    {
        assert_eq!((call_requirement(&class, &Bytes::new()), class_requirement(&class)), (ADMIN, ADMIN));
    }
}

#[cfg(feature = "docker")]
#[test]
fn only_reading_a_containers_output_needs_less_than_its_class() {
    use phalanx_drivers::docker::Ask;

    let task = "c@1#1".parse::<phalanx::TaskId>().unwrap();
    let of = |request: Ask| call_requirement("docker", &postcard::to_vec(&request).unwrap().into());
    assert_eq!(of(Ask::Stats(task.clone())), Requirement::Class("docker".to_owned()));
    assert_eq!(of(Ask::Output { task, from: 0, wait_ms: 0 }), Requirement::Output("docker".to_owned()));
}

#[test]
fn each_call_maps_to_a_permission() {
    let class = |name: &str| Requirement::Class(name.to_owned());
    let body = |value: &Bytes| Bytes::from(postcard::to_vec(value).unwrap());
    let of = |class: &str, body: &Bytes| call_requirement(class, body);
    assert_eq!(of("process", &Bytes::new()), Requirement::Output("process".to_owned()));
    assert_eq!(of("phalanx.topics", &Bytes::new()), ADMIN, "an internal class of the nodes");
    assert_eq!(of("phalanx.node", &Bytes::from_static(&[0])), READ);
    assert_eq!(of("phalanx.node", &Bytes::from_static(&[99])), ADMIN, "an unknown operation");
    assert_eq!(of("phalanx.health", &Bytes::new()), READ);
    let leave = Request::Leave.encode().unwrap();
    assert_eq!(of("phalanx.operator", &body(&leave)), ADMIN);
    assert_eq!(of("phalanx.operator", &body(&RequestV2::Notices.encode().unwrap())), READ);
    assert_eq!(of("phalanx.data", &body(&SetQuestion::List(None).encode())), READ);
    let set = "s".parse().unwrap();
    assert_eq!(of("phalanx.data", &body(&SetRequest::Orphans.encode())), READ);
    let accept = SetRequest::AcceptLoss("photos".parse().unwrap());
    assert_eq!(of("phalanx.data", &body(&accept.encode())), class("driver.data"));
    assert_eq!(of("phalanx.data", &body(&SetQuestion::Remove(set).encode())), class("driver.data"));
}
