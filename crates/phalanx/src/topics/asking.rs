//! Sends requests about topics to other control nodes, one at a time per node.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use phalanx_base::NodeId;
use phalanx_jobs::{CallOptions, ControlService, JobClass, Nothing, Reason, ShareQuestions, TopicQuestions};
use phalanx_topics::{Answer, Exchange, Now, Question};

/// The deadline for another control node's response.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// How long a request is retried after the link is lost. Membership soon determines whether the node is dead.
const PATIENCE: Duration = Duration::from_secs(1);

/// The in-flight requests to other control nodes, about topics and about shared subscriptions.
pub(super) struct Asking {
    of_topics: UnderWay<TopicQuestions>,
    of_shares: UnderWay<ShareQuestions>,
}

/// A control node's response, or its failure to respond.
pub(super) enum Heard {
    OfTopics(NodeId, Answer),
    OfShares(NodeId, Answer),
}

impl Heard {
    pub(super) fn tell(self, now: Now, exchange: &mut Exchange) {
        match self {
            Self::OfTopics(from, answer) => exchange.handle_answer(now, &from, &answer),
            Self::OfShares(from, answer) => exchange.handle_share_answer(now, &from, &answer),
        }
    }
}

impl Asking {
    pub(super) fn new(control: ControlService) -> Self {
        Self { of_topics: UnderWay::new(control.clone()), of_shares: UnderWay::new(control) }
    }

    /// Sends all requests that the exchange has queued.
    pub(super) fn ask_all(&mut self, now: Now, exchange: &mut Exchange) {
        while let Some(question) = exchange.poll_question(now) {
            self.of_topics.ask(question);
        }
        while let Some(question) = exchange.poll_share_question(now) {
            self.of_shares.ask(question);
        }
    }

    /// Waits for the next response. Returns `None` if no request is in flight. Cancellation safe.
    pub(super) async fn next(&mut self) -> Option<Heard> {
        tokio::select! {
            biased;
            Some((from, answer)) = self.of_topics.next() => Some(Heard::OfTopics(from, answer)),
            Some((from, answer)) = self.of_shares.next() => Some(Heard::OfShares(from, answer)),
            else => None,
        }
    }
}

/// The in-flight requests of one job class.
struct UnderWay<Class> {
    class: PhantomData<fn() -> Class>,
    control: ControlService,
    under_way: FuturesUnordered<BoxFuture<'static, (u64, NodeId, Answer)>>,
    /// The number of the latest request to each node. An older request may still be pending for an earlier
    /// boot of that node.
    last: BTreeMap<NodeId, u64>,
    asked: u64,
}

impl<Class: JobClass<Request = Bytes, Reply = Bytes, Error = Nothing>> UnderWay<Class> {
    fn new(control: ControlService) -> Self {
        Self {
            class: PhantomData,
            control,
            under_way: FuturesUnordered::new(),
            last: BTreeMap::new(),
            asked: 0,
        }
    }

    fn ask(&mut self, question: Question) {
        self.asked += 1;
        let (number, control) = (self.asked, self.control.clone());
        self.last.insert(question.to.clone(), number);
        self.under_way.push(Box::pin(async move {
            let Question { to, body } = question;
            let answer = ask::<Class>(&control, &to, body).await;
            (number, to, answer)
        }));
    }

    async fn next(&mut self) -> Option<(NodeId, Answer)> {
        loop {
            let (number, from, answer) = self.under_way.next().await?;
            if self.last.get(&from) == Some(&number) {
                self.last.remove(&from);
                return Some((from, answer));
            }
        }
    }
}

/// Sends an idempotent request to a control node.
pub(super) async fn ask<Class>(control: &ControlService, to: &NodeId, question: Bytes) -> Answer
where
    Class: JobClass<Request = Bytes, Reply = Bytes, Error = Nothing>,
{
    let options = CallOptions { deadline: ANSWER_WITHIN, patience: PATIENCE, idempotent: true };
    match control.worker(to.clone()).with(options).request::<Class>(question).await {
        Ok(answer) => Answer::Reply(answer),
        Err(error) if matches!(error.reason(), Some(Reason::NoSuchClass | Reason::NotSupported)) => {
            Answer::NotSupported
        }
        Err(error) => {
            tracing::debug!(%to, %error, "a request about topics to another control node failed");
            Answer::Failed
        }
    }
}
