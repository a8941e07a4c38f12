//! The typed functions that operations are built from.

use bytes::Bytes;
use phalanx::{Address, JobName, Labels, NodeId, OperatorToken};
use phalanx_mqtt::Rule;
use phalanx_topics::{Filter, TopicName};

use super::Context;
use crate::certificates::{CertificateReply, CertificateRequest};
use crate::error::{ApiError, Code};
use crate::tokens::TokenRequest;
use crate::{
    JobDetails, JobLine, Joined, MissingNode, NodeDetails, NodeNotice, Nodes, Publication, Status,
    ToldMessage,
};

/// Declares methods that call the `Service` method of the same name: directly if the node is in this process, and
/// otherwise through the `Client` method of that name, whose reply may need a conversion.
macro_rules! requests {
    ($($vis:vis fn $name:ident($($argument:ident: $type:ty),*) -> $output:ty $(, $convert:ident)?;)*) => {$(
        $vis async fn $name(&self, $($argument: $type),*) -> Result<$output, ApiError> {
            if let Some(service) = self.service() {
                return Box::pin(service.$name($($argument),*)).await;
            }
            let mut client = self.client().await?;
            let reply = client.$name($($argument),*).await?;
            self.reuse(client);
            Ok(reply$(.$convert())?)
        }
    )*};
}

impl Context {
    requests! {
        pub fn status() -> Status;
        pub fn jobs() -> Vec<JobLine>;
        pub fn job(name: JobName) -> JobDetails;
        pub(super) fn remove_job(name: JobName) -> ();
        pub(super) fn notices() -> Vec<NodeNotice>;
        pub(crate) fn nodes() -> Nodes;
        pub(super) fn node(name: NodeId) -> NodeDetails;
        pub(super) fn missing() -> Vec<MissingNode>, unwrap_or_default;
        pub(super) fn join(addresses: Vec<Address>) -> Vec<Joined>;
        pub(super) fn forget(node: NodeId) -> ();
        pub(super) fn set_labels(node: NodeId, labels: Option<Labels>) -> ();
        pub(super) fn publish(name: &str, payload: Bytes) -> ();
        pub(super) fn publish_on_topic(publication: Publication) -> ();
        pub(super) fn retained(filter: Filter, after: Option<TopicName>) -> Vec<ToldMessage>;
        pub(super) fn topic_rules() -> Vec<Rule>;
        pub(super) fn allow_topics(rule: &Rule) -> ();
        pub(super) fn revoke_topics(rule: &Rule) -> bool;
        pub(super) fn mqtt_password(id: &str) -> String;
        pub(super) fn mqtt_user_password(user: &str) -> String;
        pub(super) fn request_certificates(request: CertificateRequest) -> CertificateReply;
        pub(super) fn request_token(request: TokenRequest) -> (String, OperatorToken);
    }

    pub(crate) async fn find_job(&self, name: &JobName) -> Result<Option<JobDetails>, ApiError> {
        match self.job(name.clone()).await {
            Err(error) if error.code == Code::NotFound => Ok(None),
            job => job.map(Some),
        }
    }
}
