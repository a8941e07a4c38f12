//! Where the files of a batch are.

use std::path::{Path, PathBuf};

use super::Spec;
use super::in_place::{InPlace, ListedInput};
use super::s3::S3Url;

/// The places of a batch's input files and results.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// Where attempts read their input files.
    pub inputs: Place,
    /// Where the results end up.
    pub results: Place,
}

/// A place for files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// The cluster's store, which a client fills and reads. A local run bypasses it.
    Chunks,
    /// A file system that the submitter shares with the workers.
    Shared(InPlace),
    /// A prefix in a bucket.
    Bucket(S3Url),
}

impl Place {
    /// Returns the path or the URL of the place, unless it is the cluster's store.
    #[must_use]
    pub fn path(&self) -> Option<PathBuf> {
        match self {
            Self::Chunks => None,
            Self::Shared(settings) => Some(settings.path().to_owned()),
            Self::Bucket(url) => Some(url.to_string().into()),
        }
    }

    /// Returns whether workers save results here, instead of a client.
    #[must_use]
    pub fn is_published(&self) -> bool {
        *self != Self::Chunks
    }

    /// Returns whether attempts leave their outputs here as hidden files, so that the cluster's store has no copy.
    pub(crate) fn has_hidden_files(&self) -> bool {
        matches!(self, Self::Shared(_))
    }

    /// Returns whether a file that a result replaces is kept.
    #[must_use]
    pub fn keeps_replaced_files(&self) -> bool {
        !matches!(self, Self::Bucket(_))
    }

    /// Returns the side directory of a shared output directory, if it has one.
    #[must_use]
    pub fn side_directory(&self) -> Option<&Path> {
        if let Self::Shared(settings) = self { settings.side_path() } else { None }
    }
}

impl Spec {
    /// Returns the places of the batch's files.
    #[must_use]
    pub fn route(&self) -> Route {
        if let Some(settings) = self.in_place() {
            return Route { inputs: Place::Shared(settings.clone()), results: Place::Shared(settings) };
        }
        Route {
            inputs: self.s3_input().map_or(Place::Chunks, |input| Place::Bucket(input.url)),
            results: self.s3_output().map_or(Place::Chunks, Place::Bucket),
        }
    }

    /// Returns whether the batch has `s3://` URLs or a listed directory, and other settings that exclude them.
    pub(crate) fn has_route_conflict(&self) -> bool {
        let is_fed_twice = self.is_fed() && (self.s3_input().is_some() || self.listed_directory().is_some());
        let has_other_route =
            if self.in_place().is_some() { self.s3().is_some() } else { self.has::<ListedInput>() };
        self.has_listing() && (self.lease.is_some() || has_other_route || is_fed_twice)
    }
}
