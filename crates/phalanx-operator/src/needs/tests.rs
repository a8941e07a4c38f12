//! Tests against a real node that a read-only operator is denied every other request. The requests are
//! enumerated by a chain of exhaustive matches, so a new request does not compile until it is added here.

use std::time::Duration;

use phalanx::{Class, Config, Control, Count, JobSpec, Labels, Login, NodeId, Rights, Secret, SystemEntropy};
use phalanx_topics::{Filter, TopicName};

use super::*;
use crate::audit::AuditAsked;
use crate::{AskError, Client, Denied, EventsAsked, Failure, Publication, Server};

fn node() -> NodeId {
    NodeId::new("w").unwrap()
}

fn job() -> JobSpec {
    let class = Class { name: PROGRAMS.into(), version: 1 };
    JobSpec::new("web".parse().unwrap(), class, Bytes::new(), Count::Exactly(1))
}

/// Returns the request that follows `last` in the enumeration, or the first one for `None`.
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

fn after_topics(last: Option<&TopicsAsked>) -> Option<TopicsAsked> {
    let (topic, filter) = (TopicName::new("a").unwrap(), Filter::new("#").unwrap());
    Some(match last {
        None => TopicsAsked::Publish(Publication::new(topic, "m")),
        Some(TopicsAsked::Publish(_)) => TopicsAsked::Subscribe(vec![filter]),
        Some(TopicsAsked::Subscribe(_)) => TopicsAsked::Status { after: None },
        Some(TopicsAsked::Status { .. }) => TopicsAsked::Retained { filter, after: None },
        Some(TopicsAsked::Retained { .. }) => return None,
    })
}

fn after_mqtt(last: Option<&MqttAsked>) -> Option<MqttAsked> {
    let rule = || {
        let rule = phalanx::TopicRule::new(phalanx::Who::Anyone, phalanx::TopicAction::Both, "a").unwrap();
        crate::mqtt::ToldRule::of(&rule).unwrap()
    };
    Some(match last {
        None => MqttAsked::Clients { only: None, after: None },
        Some(MqttAsked::Clients { .. }) => MqttAsked::Kick("c".into()),
        Some(MqttAsked::Kick(_)) => MqttAsked::Password("c".into()),
        Some(MqttAsked::Password(_)) => MqttAsked::Rules { after: None },
        Some(MqttAsked::Rules { .. }) => MqttAsked::Allow(rule()),
        Some(MqttAsked::Allow(_)) => MqttAsked::Revoke(rule()),
        Some(MqttAsked::Revoke(_)) => MqttAsked::UserPassword("u".into()),
        Some(MqttAsked::UserPassword(_)) => return None,
    })
}

fn after_passports(last: Option<&PassportsAsked>) -> Option<PassportsAsked> {
    let (name, rights, key) = (node(), Rights::new(Right::Admin), [7; 32]);
    Some(match last {
        None => PassportsAsked::Invite { name, rights, key, life_ms: 1 },
        Some(PassportsAsked::Invite { .. }) => PassportsAsked::Enrol { key },
        Some(PassportsAsked::Enrol { .. }) => PassportsAsked::List { after: None },
        Some(PassportsAsked::List { .. }) => PassportsAsked::Revoke(name),
        Some(PassportsAsked::Revoke(_)) => PassportsAsked::InviteWorker { name, key, life_ms: 1 },
        Some(PassportsAsked::InviteWorker { .. }) => return None,
    })
}

fn after_later(last: Option<&LaterRequest>) -> Option<LaterRequest> {
    Some(match last {
        None => LaterRequest::Calls { wire: 2 },
        Some(LaterRequest::Calls { .. }) => LaterRequest::Notices,
        Some(LaterRequest::Notices) => LaterRequest::Events(EventsAsked::default()),
        Some(LaterRequest::Events(_)) => LaterRequest::Missing { worker: None, after: None },
        Some(LaterRequest::Missing { .. }) => LaterRequest::Topics(after_topics(None)?),
        Some(LaterRequest::Topics(asked)) => match after_topics(Some(asked)) {
            Some(asked) => LaterRequest::Topics(asked),
            None => LaterRequest::Mqtt(after_mqtt(None)?),
        },
        Some(LaterRequest::Mqtt(asked)) => match after_mqtt(Some(asked)) {
            Some(asked) => LaterRequest::Mqtt(asked),
            None => LaterRequest::Passports(after_passports(None)?),
        },
        Some(LaterRequest::Passports(asked)) => match after_passports(Some(asked)) {
            Some(asked) => LaterRequest::Passports(asked),
            None => LaterRequest::Audit(AuditAsked::default()),
        },
        Some(LaterRequest::Audit(_)) => LaterRequest::Tokens(TokensAsked::Own { rights: None, life_ms: 1 }),
        Some(LaterRequest::Tokens(TokensAsked::Own { .. })) => LaterRequest::Tokens(TokensAsked::Of {
            name: node(),
            rights: Rights::new(Right::Read),
            life_ms: 1,
        }),
        Some(LaterRequest::Tokens(TokensAsked::Of { .. })) => {
            LaterRequest::Job("web".parse().unwrap(), JobRequest::UpdateState)
        }
        Some(LaterRequest::Job(name, JobRequest::UpdateState)) => {
            LaterRequest::Job(name.clone(), JobRequest::Retry)
        }
        Some(LaterRequest::Job(name, JobRequest::Retry)) => {
            LaterRequest::Job(name.clone(), JobRequest::Restart)
        }
        Some(LaterRequest::Job(_, JobRequest::Restart)) => return None,
    })
}

/// Returns one request of every type.
fn all() -> Vec<Asked> {
    let first = std::iter::successors(after(None), |last| after(Some(last))).map(Asked::First);
    let later = std::iter::successors(after_later(None), |last| after_later(Some(last))).map(Asked::Later);
    first.chain(later).collect()
}

struct Cluster {
    control: Control,
    _server: Server,
    secret: Secret,
}

impl Cluster {
    async fn start() -> Self {
        let secret = Secret::generate(&SystemEntropy::new());
        let control =
            Control::builder("media", &secret).id("c").listen("127.0.0.1:0").config(Config::local());
        let control = control.start().await.unwrap();
        let server = Server::start(&control, None);
        Self { control, _server: server, secret }
    }

    async fn login(&self, name: &str, rights: Rights) -> Login {
        let address = self.control.local_addr().to_string().parse().unwrap();
        let mut admin = Client::connect_network("media", &self.secret, &[address]).await.unwrap();
        let name = NodeId::new(name).unwrap();
        let invitation = admin.invite(name, rights, Duration::from_secs(60)).await.unwrap();
        let mut invited = Client::connect_as(&invitation, &[]).await.unwrap();
        let refused = invited.status().await.unwrap_err().to_string();
        assert!(refused.contains("phalanx login"), "an invitation must not grant read access: {refused}");
        invited.enrol(&invitation).await.unwrap()
    }
}

async fn refusal(client: &mut Client, asked: Asked) -> Option<Failure> {
    let error = match asked {
        Asked::First(request) => client.ask(request).await.err(),
        Asked::Later(request) => client.ask_later(&request).await.err(),
    };
    match error {
        Some(AskError::Failed(failure)) => Some(failure),
        None => None,
        Some(other) => panic!("{other}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn who_may_read_is_refused_each_other_question() {
    let cluster = Cluster::start().await;
    let login = cluster.login("reader", Rights::new(Right::Read)).await;
    let mut refused = 0;
    for asked in all() {
        let (needs, text) = (asked.needs(), format!("{asked:?}"));
        let mut client = Client::connect_as(&login, &[]).await.unwrap();
        let failure = refusal(&mut client, asked).await;
        let denied = failure.as_ref().and_then(|failure| Denied::of(&failure.message));
        match needs {
            Needs::Right(Right::Read) => assert_eq!(denied, None, "{text}"),
            Needs::Invitation => assert!(failure.unwrap().message.contains("invitation"), "{text}"),
            needs => {
                refused += 1;
                let missing = if needs == ADMIN { Right::Admin } else { Right::Run };
                assert_eq!(denied.unwrap_or_else(|| panic!("{text}: {failure:?}")).needs, missing, "{text}");
            }
        }
    }
    assert!(refused >= 18, "{refused}");
    cluster.control.shutdown().await;
}

/// Gateway calls reach the workers' job classes and other control nodes' request handlers, so they need the
/// same checks.
#[tokio::test(flavor = "multi_thread")]
async fn calls_need_the_right_for_their_class() {
    let cluster = Cluster::start().await;
    let reader = cluster.login("reader", Rights::new(Right::Read)).await;
    let calls = Client::connect_as(&reader, &[]).await.unwrap().calls().await.unwrap();
    let worker = calls.worker(cluster.control.id());
    worker.info().await.unwrap();
    let missing = |error: &phalanx::OperationError| {
        Denied::of(error.reason().and_then(|reason| reason.gateway_refusal()).unwrap()).unwrap().needs
    };
    assert_eq!(missing(&worker.standby().await.unwrap_err()), Right::Admin);
    assert_eq!(missing(&worker.set_labels(Labels::default()).await.unwrap_err()), Right::Admin);
    assert_eq!(
        worker.task_notes(true).await.unwrap(),
        None,
        "notes are withheld because they may contain passwords"
    );
    let audit = calls.audit_of(cluster.control.id(), 0, None).await.unwrap_err();
    assert_eq!(Denied::of(&audit.message).unwrap().needs, Right::Admin);
    cluster.control.shutdown().await;
}

#[test]
fn each_call_has_a_right() {
    let class = |name: &str| Needs::Class(name.to_owned());
    let body = |value: &Bytes| Bytes::from(postcard::to_stdvec(value).unwrap());
    let of = |class: &str, body: &Bytes| of_call(class, body);
    assert_eq!(of("process", &Bytes::new()), class("process"));
    assert_eq!(of("phalanx.topics", &Bytes::new()), ADMIN, "an internal class of the nodes");
    assert_eq!(of("phalanx.node", &Bytes::from_static(&[0])), READ);
    assert_eq!(of("phalanx.node", &Bytes::from_static(&[99])), ADMIN, "an unknown operation");
    assert_eq!(of("phalanx.health", &Bytes::new()), READ);
    let leave = Request::Leave.encode().unwrap();
    assert_eq!(of("phalanx.operator", &body(&leave)), ADMIN);
    assert_eq!(of("phalanx.operator", &body(&LaterRequest::Notices.encode().unwrap())), READ);
    assert_eq!(of("phalanx.data", &body(&SetQuestion::List(None).encode())), READ);
    let set = "s".parse().unwrap();
    assert_eq!(of("phalanx.data", &body(&SetRequest::Orphans.encode())), READ);
    let accept = SetRequest::AcceptLoss("photos".parse().unwrap());
    assert_eq!(of("phalanx.data", &body(&accept.encode())), class("driver.data"));
    assert_eq!(of("phalanx.data", &body(&SetQuestion::Remove(set).encode())), class("driver.data"));
}
