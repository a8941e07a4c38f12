//! The client's stream of cluster events.

use crate::{AskError, Client, Reply, Request, ToldEvent};

/// A stream of cluster events. Dropping it closes the connection.
pub struct EventStream {
    client: Client,
}

phalanx_base::opaque_debug!(EventStream);

/// An item of an [`EventStream`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Told {
    /// A cluster event.
    Event(ToldEvent),
    /// All past events have been delivered, and the following ones are live. Occurs once per stream.
    CaughtUp,
}

impl EventStream {
    /// Waits for the next item, with no timeout. Returns `None` once the node has closed the connection.
    /// Cancellation safe.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the stream fails. No more items follow.
    pub async fn next(&mut self) -> Result<Option<Told>, AskError> {
        match self.client.next_reply().await {
            Ok(Reply::Event(event)) => Ok(Some(Told::Event(event))),
            Ok(Reply::CaughtUp) => Ok(Some(Told::CaughtUp)),
            Ok(_) => Err(AskError::Unexpected),
            Err(AskError::Closed) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl Client {
    /// Subscribes to the node's events. With `since`, the stream first replays the retained events after that
    /// event number (all of them for 0). With `None`, it has only new events.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn events(mut self, since: Option<u64>) -> Result<EventStream, AskError> {
        self.send(Request::Events { since }.encode()?).await?;
        Ok(EventStream { client: self })
    }
}
