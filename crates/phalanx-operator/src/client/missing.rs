//! Client requests for missing workers, which disconnected without leaving gracefully.

use phalanx::NodeId;

use crate::message::{ReplyV2, RequestV2};
use crate::page::Page;
use crate::{AskError, Client, FailureKind, MissingNode};

impl Client {
    /// Returns the workers that disconnected without leaving gracefully and have not returned, sorted by
    /// name.
    ///
    /// Returns `None` if the node is too old to support this request. Such a node closes the connection, so
    /// make this the last request on it.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn missing(&mut self) -> Result<Option<Vec<MissingNode>>, AskError> {
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let Some(Page { items: workers, more }) = self.missing_page(None, after).await? else {
                return Ok(None);
            };
            after = workers.last().map(|last| last.node.clone());
            all.extend(workers);
            if !more || after.is_none() {
                return Ok(Some(all));
            }
        }
    }

    /// Returns the last known state of a worker if it is missing. Also returns `None` if the node is too old,
    /// as [`missing`](Self::missing) does.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails.
    pub async fn missing_node(&mut self, node: NodeId) -> Result<Option<MissingNode>, AskError> {
        Ok(self.missing_page(Some(node), None).await?.and_then(|page| page.items.into_iter().next()))
    }

    async fn missing_page(
        &mut self,
        worker: Option<NodeId>,
        after: Option<NodeId>,
    ) -> Result<Option<Page<MissingNode>>, AskError> {
        match self.request_v2(&RequestV2::Missing { worker, after }).await {
            Ok(ReplyV2::Missing { workers, more }) => Ok(Some(Page { items: workers, more })),
            Ok(_) => Err(AskError::Unexpected),
            Err(AskError::Failed(failure)) if failure.kind == FailureKind::NotUnderstood => Ok(None),
            Err(error) => Err(error),
        }
    }
}
