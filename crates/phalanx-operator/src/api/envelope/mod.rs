//! Carries an operation to a node, and its notices and result back.
//!
//! The answer is a sequence of JSON lines, split into chunks that fit a reply. The last line has the result.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::{Context, Input, Notice, Spec, State, UNROUTED, operations};
use crate::channel::Channel;
use crate::client::Target;
use crate::compat::OperationError;
use crate::connection::Operations;
use crate::forms::ApiError;
use crate::limits::PAGE_BYTES_MAX;
use crate::message::{Envelope, ReplyV2, RequestV2};
use crate::service::Service;
use crate::{AskError, FailureKind};

/// The interval of keep-alives while an operation runs. A client waits a minute for each chunk.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// The maximum size of one line. The list of 100,000 workers takes about 40 MB.
const LINE_BYTES_MAX: usize = 256 << 20;

/// The number of notices that wait for a slow client. Further ones are dropped.
const NOTICES_MAX: usize = 1_024;

/// One line of the answer.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    /// A [`Notice`], which a client skips if it does not know its kind.
    Notice(Value),
    Response(Value),
    Error(OperationError),
}

/// Has the node run an operation. Returns `None` if the operation must run in this process instead.
pub(super) async fn send(
    cx: &Context,
    spec: &Spec,
    mut parameters: Value,
) -> Result<Option<Value>, ApiError> {
    if !spec.runs_in_node {
        return Ok(None);
    }
    if let Value::Object(parameters) = &mut parameters {
        let is_default =
            |value: &Value| value.is_null() || *value == false || *value == Value::Array(Vec::new());
        parameters.retain(|_, value| !is_default(value));
    }
    let trace = cx.trace.map(|trace| trace.to_string());
    let body = if matches!(spec.input, Input::Bytes(_)) { cx.body() } else { Bytes::new() };
    let envelope = Envelope { name: spec.name.to_owned(), parameters: parameters.to_string(), trace, body };
    let mut client = cx.client().await?;
    let mut reply = match client.request_v2(&RequestV2::Operation(envelope)).await {
        Err(AskError::Failed(failure)) if failure.kind == FailureKind::NotUnderstood => return Ok(None),
        reply => reply?,
    };
    let mut line = Vec::new();
    loop {
        match reply {
            ReplyV2::Output(chunk) if line.len() < LINE_BYTES_MAX => line.extend_from_slice(&chunk),
            _ => return Err(AskError::Unexpected.into()),
        }
        if line.ends_with(b"\n") {
            match serde_json::from_slice(&std::mem::take(&mut line)).map_err(unreadable)? {
                Line::Notice(notice) => {
                    serde_json::from_value(notice).into_iter().for_each(|it| cx.notify(it))
                }
                Line::Response(response) => return Ok(Some(response)),
                Line::Error(error) => return Err(error.into()),
            }
        }
        reply = client.receive_reply_v2().await?;
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(super) fn unreadable(error: serde_json::Error) -> ApiError {
    ApiError::failed(format!("{} ({error})", AskError::Unexpected))
}

impl Operations for Arc<State> {
    fn serve<'a>(
        &'a self,
        service: &'a Service,
        envelope: &'a Envelope,
        channel: &'a mut Channel,
    ) -> BoxFuture<'a, io::Result<bool>> {
        Box::pin(serve(self, service, envelope, channel))
    }
}

async fn serve(
    state: &Arc<State>,
    service: &Service,
    envelope: &Envelope,
    channel: &mut Channel,
) -> io::Result<bool> {
    let entry = operations()
        .chain(UNROUTED)
        .find(|entry| entry.spec.name == envelope.name && entry.spec.runs_in_node);
    let Some(entry) = entry else { return Ok(false) };
    let (sender, mut notices) = mpsc::channel::<Notice>(NOTICES_MAX);
    let target = Target::InProcess(Arc::new(service.clone()));
    let cx = Context::of(target, state.clone())
        .with_trace(envelope.trace.as_ref().and_then(|trace| trace.parse().ok()))
        .with_body(envelope.body.clone())
        .with_notices(move |notice| drop(sender.try_send(notice)));
    let mut running = std::pin::pin!(async {
        entry.invoke(cx, serde_json::from_str(&envelope.parameters).map_err(ApiError::usage)?).await
    });
    let result = loop {
        tokio::select! {
            biased;
            result = &mut running => break result,
            Some(notice) = notices.recv() => write(channel, &Line::Notice(serde_json::to_value(notice)?)).await?,
            // The operator has disconnected, or has broken the protocol with a second request.
            _ = channel.receive() => return Err(io::ErrorKind::ConnectionAborted.into()),
            () = sleep(KEEP_ALIVE_INTERVAL) => channel.deliver(ReplyV2::Output(Bytes::new()).encode()).await?,
        }
    };
    while let Ok(notice) = notices.try_recv() {
        write(channel, &Line::Notice(serde_json::to_value(notice)?)).await?;
    }
    write(channel, &result.map_or_else(|error| Line::Error(error.into()), Line::Response)).await?;
    Ok(true)
}

/// Sends a line. A chunk never holds parts of two lines.
async fn write(channel: &mut Channel, line: &Line) -> io::Result<()> {
    let mut bytes = serde_json::to_vec(line)?;
    bytes.push(b'\n');
    for chunk in bytes.chunks(PAGE_BYTES_MAX) {
        channel.deliver(ReplyV2::Output(Bytes::copy_from_slice(chunk)).encode()).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
