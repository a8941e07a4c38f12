//! The versions of a cluster's control nodes, and the version that they must have.

use std::fmt;

use phalanx_base::release::{Feature, Release};
use phalanx_node::internal::{FeatureError, RecordError, Releases};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::forms::{ApiError, Code};

/// The cluster's record of versions.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct VersionsView {
    /// The oldest version with which a control node can join, and so the oldest to which one can be rolled back.
    pub minimum: String,
    /// The feature whose use has set that minimum. Null if none has been recorded.
    pub feature: Option<String>,
    /// The control nodes that must have a feature before it is available, whether they are up or not.
    pub members: Vec<MemberVersionView>,
}

/// A control node, and the version with which it was last seen.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MemberVersionView {
    pub node: String,
    /// Null if the node has not connected since versions are recorded.
    pub version: Option<String>,
    /// Whether the node is older than another member, or is down with an unknown version.
    pub holds_back: bool,
    /// False if the node was built without the services, which keeps the cluster from running batches, jobs and data sets.
    pub has_services: bool,
}

impl MemberVersionView {
    /// Describes a node whose version is too old or unknown, in a cluster that has no record of versions.
    pub(super) fn outdated(node: String, version: Option<String>) -> Self {
        Self { node, version, holds_back: true, has_services: true }
    }
}

impl VersionsView {
    pub(super) fn new(releases: &Releases) -> Self {
        let members = releases.members();
        let newest = members.iter().filter_map(|member| member.release).max();
        let members = members.into_iter().map(|member| MemberVersionView {
            node: member.node.to_string(),
            version: member.release.map(|release| release.to_string()),
            holds_back: if member.release.is_some() { member.release < newest } else { !member.is_alive },
            has_services: member.has_services,
        });

        let minimum = releases.minimum();
        let feature = releases.newest_in_use().filter(|feature| feature.since() == minimum);
        Self {
            minimum: minimum.to_string(),
            feature: feature.map(|feature| feature.to_string()),
            members: members.collect(),
        }
    }

    /// Returns the members that keep the features of the newest one from being available.
    pub fn holding_back(&self) -> impl Iterator<Item = &MemberVersionView> {
        self.members.iter().filter(|member| member.holds_back)
    }

    /// Returns a member that lacks `feature`, or may lack it.
    pub(super) fn member_without(&self, feature: &Feature) -> Option<&MemberVersionView> {
        if has(&self.minimum, feature) {
            return None;
        }

        self.members.iter().find(|member| match &member.version {
            Some(version) => !has(version, feature),
            None => member.holds_back,
        })
    }
}

pub(super) fn has(version: &str, feature: &Feature) -> bool {
    Release::parse(version).is_some_and(|release| feature.is_in(release))
}

/// Displays as a clause, such as `c3 has version 0.1.14`.
impl fmt::Display for MemberVersionView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.version {
            Some(version) => write!(f, "{} has version {version}", self.node),
            None => write!(f, "{} is down with an unknown version", self.node),
        }
    }
}

impl From<FeatureError> for ApiError {
    fn from(error: FeatureError) -> Self {
        match error {
            FeatureError::TooOld { .. } | FeatureError::Down { .. } | FeatureError::NoServices { .. } => {
                Self::new(Code::Unsupported, error)
            }
            FeatureError::Record(RecordError::State(error)) => error.into(),
            FeatureError::Joining { .. } | FeatureError::Record(_) => Self::new(Code::Unreachable, error),
        }
    }
}
