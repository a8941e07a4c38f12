//! Serves requests about sets from operators and applications, on any control node.

use bytes::Bytes;
use phalanx_data::sets::{SETS_MAX, SetAnswer, SetQuestion, SetReply, SetRequest};
use phalanx_jobs::{JobHandler, Nothing, RequestContext};
use phalanx_node_core::internal::builtin_class;

use super::{DataSets, SetChangeError};

builtin_class! {
    /// The class of requests about data sets.
    pub(super) DataClass = "phalanx.data"
}

/// The handler of requests to list, inspect and change sets.
pub(crate) struct SetRequestHandler(pub(crate) DataSets);

impl JobHandler<DataClass> for SetRequestHandler {
    async fn request(&self, cx: RequestContext, query: Bytes) -> Result<Bytes, Nothing> {
        if let Some(request) = SetRequest::decode(&query) {
            return match self.reply(request).await {
                Some(reply) => Ok(reply.encode()),
                None => cx.refuse().await,
            };
        }
        match SetQuestion::decode(&query) {
            Some(query) => Ok(self.answer(query).await.encode()),
            // The request comes from a newer version.
            None => cx.refuse().await,
        }
    }
}

impl SetRequestHandler {
    async fn reply(&self, request: SetRequest) -> Option<SetReply> {
        let sets = &self.0;
        let reply = match request {
            SetRequest::Health(set) => sets.health(&set).await.map(SetReply::Health),
            SetRequest::Orphans => {
                sets.find_orphans().await.map(|(orphans, silent)| SetReply::Orphans(orphans, silent))
            }
            SetRequest::Adopt { set, force } => sets.adopt(&set, force).await.map(SetReply::Adopted),
            SetRequest::AcceptLoss(set) => sets.accept_loss(&set).await.map(SetReply::Shards),
            _ => return None,
        };
        Some(reply.unwrap_or_else(|error| SetReply::Answer(to_answer(Err(error)))))
    }

    async fn answer(&self, query: SetQuestion) -> SetAnswer {
        let sets = &self.0;
        match query {
            SetQuestion::List(after) => {
                if after.is_none()
                    && let Err(error) = sets.0.refresh().await
                {
                    return to_answer(Err(error));
                }
                let listed = sets.list().into_iter();
                let listed = listed.filter(|(name, _)| after.as_ref().is_none_or(|after| name > after));
                SetAnswer::List(listed.take(SETS_MAX).collect())
            }
            SetQuestion::Known(set) => match sets.find(&set).await {
                Ok(known) => SetAnswer::Known(Some(known.as_ref().clone())),
                Err(SetChangeError::NotFound(_)) => SetAnswer::Known(None),
                Err(error) => to_answer(Err(error)),
            },
            SetQuestion::Create { set, policy, may_change: true } => {
                to_answer(sets.apply(&set, policy).await)
            }
            SetQuestion::Create { set, policy, may_change: false } => {
                to_answer(sets.create(&set, policy).await)
            }
            SetQuestion::Remove(set) => to_answer(sets.remove(&set).await),
            SetQuestion::Avoid { set, worker, avoid } => to_answer(sets.avoid(&set, &worker, avoid).await),
            SetQuestion::Status(set) => match sets.status(&set).await {
                Ok(shards) => SetAnswer::Status(shards),
                Err(error) => to_answer(Err(error)),
            },
        }
    }
}

fn to_answer(changed: Result<(), SetChangeError>) -> SetAnswer {
    match changed {
        Ok(()) => SetAnswer::Done,
        Err(SetChangeError::NotFound(_)) => SetAnswer::NoSet,
        Err(error) => SetAnswer::Refused(error.to_string()),
    }
}
