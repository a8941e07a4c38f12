//! Routes that list subscriptions, and subscribe and publish to topics.

use std::time::Duration;

use axum::response::Response;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::unfold;
use phalanx::{NodeId, Right};
use phalanx_operator::forms::{TimeSpan, Trouble, message, qos_number, topics as listed};
use phalanx_operator::{Liveness, NodeTopics, Part, Publication};
use phalanx_topics::{Filter, Qos, TopicName};
use serde_json::json;

use crate::answer::form;
use crate::asked::Asked;
use crate::route::{Route, Verb, needed, optional};
use crate::stream::Message;

/// The maximum payload that an operator can publish. Applications and MQTT clients may send larger ones.
const PAYLOAD_BYTES_MAX: usize = 60 << 10;

pub(super) const ROUTES: &[Route] = &[
    Route::get(
        "topics",
        "List the subscribed topic filters, and each control node's message counters",
        &[],
        r#"{"filters": [{"filter": "plant/+/heat", "subscribers": 2, "nodes": []}], "nodes": [], "silent": []}"#,
        |asked| Box::pin(list(asked)),
    ),
    Route::get(
        "topics/messages",
        "Stream the retained and new messages of the matching topics",
        &[needed(
            "filter",
            "A topic filter, in which + matches one level and a final # matches all remaining levels. \
             Can be repeated",
        )],
        "data: {\"topic\": \"plant/7/heat\", \"payload\": \"21.5\", \"payload_hex\": null, \"retained\": true, \"qos\": 1, \"missed\": 0}",
        |asked| Box::pin(subscribe(asked)),
    ),
    Route::post(
        "topics/publish",
        Right::Run,
        "Publish the request body, of at most 60 KiB, on a topic",
        &[
            needed("topic", "The name of the topic"),
            optional("retain", "Set to true to store the message as the topic's retained message"),
            optional(
                "qos",
                "The delivery guarantee: 0 for at most once, 1 for at least once (the default), 2 for \
                 exactly once",
            ),
            optional("expires", "The time after which the message expires, such as 1h"),
        ],
        r#"{"topic": "plant/7/heat", "payload_bytes": 4, "retained": false, "qos": 1}"#,
        |asked| Box::pin(publish(asked)),
    )
    .with_body(Verb::Post, PAYLOAD_BYTES_MAX),
];

async fn list(asked: Asked) -> Result<Response, Trouble> {
    let (mut client, calls) = asked.both().await?;
    let members = match client.status().await?.part {
        Part::Control(control) => control.members,
        Part::Worker(_) => Vec::new(),
    };
    let live =
        members.into_iter().filter(|member| matches!(member.liveness, Liveness::Alive | Liveness::Suspect));
    let asking = live.map(|member| {
        let (node, calls) = (member.node.node, calls.clone());
        async move {
            let answer = calls.topics_of(&node).await;
            (node, answer)
        }
    });
    let (mut told, mut silent) = (Vec::<(NodeId, NodeTopics)>::new(), Vec::new());
    for (node, answer) in join_all(asking).await {
        match answer {
            Ok(topics) => told.push((node, topics)),
            Err(_) => silent.push(node),
        }
    }
    Ok(form(&listed(&told, &silent)))
}

async fn subscribe(asked: Asked) -> Result<Response, Trouble> {
    asked.query.must::<Filter>("filter")?;
    let filters = asked.query.all("filter")?;
    let messages = asked.client().await?.messages(filters).await?;
    let told = unfold(messages, |mut messages| async move {
        let next = messages.next().await.ok()??;
        Some((Message::new(message(&next)), messages))
    });
    asked.stream(told.boxed())
}

async fn publish(asked: Asked) -> Result<Response, Trouble> {
    let query = &asked.query;
    let mut publication = Publication::new(query.must::<TopicName>("topic")?, asked.body.clone());
    publication.is_retained = query.one("retain")?.unwrap_or(false);
    publication.qos = match query.one::<u8>("qos")? {
        Some(0) => Qos::AtMostOnce,
        None | Some(1) => Qos::AtLeastOnce,
        Some(2) => Qos::ExactlyOnce,
        Some(_) => return Err(Trouble::usage("qos: use 0, 1 or 2")),
    };
    let expires = query.one::<TimeSpan>("expires")?.map(Duration::from);
    publication.expires_after_ms = expires.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    let told = json!({
        "topic": publication.topic.as_str(),
        "payload_bytes": publication.payload.len(),
        "retained": publication.is_retained,
        "qos": qos_number(publication.qos),
    });
    asked.client().await?.publish_on_topic(publication).await?;
    Ok(form(&told))
}
