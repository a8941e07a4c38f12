//! Routes that list subscriptions, and subscribe and publish to topics.

use std::time::Duration;

use axum::response::Response;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::unfold;
use phalanx::{NodeId, OperatorRole};
use phalanx_operator::forms::{TimeSpan, Trouble, message, qos_number, topics as listed};
use phalanx_operator::{Liveness, NodeTopics, Part, Publication};
use phalanx_topics::{Filter, Qos, TopicName};
use serde_json::json;

use crate::request::ApiRequest;
use crate::response::json_response;
use crate::route::{Route, Verb, optional, required};
use crate::stream::Message;

/// The maximum payload that an operator can publish. Applications and MQTT clients may send larger ones.
const PAYLOAD_BYTES_MAX: usize = 60 << 10;

pub(super) const ROUTES: &[Route] = &[
    Route::get(
        "topics",
        "List the subscribed topic filters, and each control node's message counters",
        &[],
        r#"{"filters": [{"filter": "plant/+/heat", "subscribers": 2, "nodes": []}], "nodes": [], "silent": []}"#,
        |request| Box::pin(list(request)),
    ),
    Route::get(
        "topics/messages",
        "Stream the retained and new messages of the matching topics",
        &[required(
            "filter",
            "A topic filter, in which + matches one level and a final # matches all remaining levels. \
             Can be repeated",
        )],
        "data: {\"topic\": \"plant/7/heat\", \"payload\": \"21.5\", \"payload_hex\": null, \"retained\": true, \"qos\": 1, \"missed\": 0}",
        |request| Box::pin(subscribe(request)),
    ),
    Route::post(
        "topics/publish",
        OperatorRole::Run,
        "Publish the request body, of at most 60 KiB, on a topic",
        &[
            required("topic", "The name of the topic"),
            optional("retain", "Set to true to store the message as the topic's retained message"),
            optional(
                "qos",
                "The delivery guarantee: 0 for at most once, 1 for at least once (the default), 2 for \
                 exactly once",
            ),
            optional("expires", "The time after which the message expires, such as 1h"),
        ],
        r#"{"topic": "plant/7/heat", "payload_bytes": 4, "retained": false, "qos": 1}"#,
        |request| Box::pin(publish(request)),
    )
    .with_body(Verb::Post, PAYLOAD_BYTES_MAX),
];

async fn list(request: ApiRequest) -> Result<Response, Trouble> {
    let (mut client, calls) = request.client_and_calls().await?;
    let members = match client.status().await?.part {
        Part::Control(control) => control.members,
        Part::Worker(_) => Vec::new(),
    };
    let live =
        members.into_iter().filter(|member| matches!(member.liveness, Liveness::Alive | Liveness::Suspect));
    let queries = live.map(|member| {
        let (node, calls) = (member.node.node, calls.clone());
        async move {
            let response = calls.topics_of(&node).await;
            (node, response)
        }
    });
    let (mut reports, mut unreachable) = (Vec::<(NodeId, NodeTopics)>::new(), Vec::new());
    for (node, response) in join_all(queries).await {
        match response {
            Ok(topics) => reports.push((node, topics)),
            Err(_) => unreachable.push(node),
        }
    }
    Ok(json_response(&listed(&reports, &unreachable)))
}

async fn subscribe(request: ApiRequest) -> Result<Response, Trouble> {
    request.query.required::<Filter>("filter")?;
    let filters = request.query.all("filter")?;
    let messages = request.client().await?.messages(filters).await?;
    let stream = unfold(messages, |mut messages| async move {
        let next = messages.next().await.ok()??;
        Some((Message::new(message(&next)), messages))
    });
    request.stream(stream.boxed())
}

async fn publish(request: ApiRequest) -> Result<Response, Trouble> {
    let query = &request.query;
    let mut publication = Publication::new(query.required::<TopicName>("topic")?, request.body.clone());
    publication.is_retained = query.one("retain")?.unwrap_or(false);
    publication.qos = match query.one::<u8>("qos")? {
        Some(0) => Qos::AtMostOnce,
        None | Some(1) => Qos::AtLeastOnce,
        Some(2) => Qos::ExactlyOnce,
        Some(_) => return Err(Trouble::usage("qos: use 0, 1 or 2")),
    };
    let expires = query.one::<TimeSpan>("expires")?.map(Duration::from);
    publication.expires_after_ms = expires.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    let view = json!({
        "topic": publication.topic.as_str(),
        "payload_bytes": publication.payload.len(),
        "retained": publication.is_retained,
        "qos": qos_number(publication.qos),
    });
    request.client().await?.publish_on_topic(publication).await?;
    Ok(json_response(&view))
}
