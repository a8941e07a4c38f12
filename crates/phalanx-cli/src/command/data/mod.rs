//! `phalanx data`: the commands for replicated object storage.

mod download;
mod objects;
mod recovery;
mod scrub;
mod sets;
mod upload;

use clap::{Args, Subcommand};
use phalanx_data::{DataError, DataSet};
use phalanx_operator::api::data::DataPath;
use phalanx_operator::forms::ApiError;

use crate::exit::Failure;
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "\
Each object is replicated on several workers, so it survives the loss of a worker. Workers store data if \
their configuration has a [drivers.data] section.
Example: phalanx data create photos && phalanx data put photos/2026/cat.jpg cat.jpg && phalanx data ls \
photos")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a set of objects, or change its replication policy
    Create(sets::Create),
    /// List sets, or the objects in a set
    Ls(objects::List),
    /// Show the health of a set and of its replicas on each worker
    Show(sets::Show),
    /// Upload files as objects; interrupted uploads can be resumed
    Put(upload::Put),
    /// Download objects to files or to standard output
    Get(download::Get),
    /// List the versions of an object, including those replaced in the last day
    History(objects::History),
    /// Remove objects or an entire data set
    Rm(objects::Remove),
    /// Move a set's replicas off a worker
    Move(sets::Move),
    /// Verify every replica of every object against its hash
    Scrub(scrub::Scrub),
    /// List or adopt sets that workers hold but the control nodes have lost
    Adopt(recovery::Adopt),
    /// Make unavailable shards available again with the data that is left
    AcceptLoss(recovery::AcceptLoss),
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self.command {
            Command::Create(create) => create.run().await,
            Command::Ls(list) => list.run().await,
            Command::Show(show) => show.run().await,
            Command::Put(put) => put.run().await,
            Command::Get(get) => get.run().await,
            Command::History(history) => history.run().await,
            Command::Rm(remove) => remove.run().await,
            Command::Move(moving) => moving.run().await,
            Command::Scrub(scrub) => scrub.run().await,
            Command::Adopt(adopt) => adopt.run().await,
            Command::AcceptLoss(accept) => accept.run().await,
        }
    }
}

async fn connect(target: &Target, path: &DataPath) -> Result<DataSet, Failure> {
    Ok(target.calls().await?.data(path.set.clone()))
}

impl From<DataError> for Failure {
    fn from(error: DataError) -> Self {
        ApiError::from(error).into()
    }
}

impl From<phalanx_operator::Failure> for Failure {
    fn from(failure: phalanx_operator::Failure) -> Self {
        ApiError::from(failure).into()
    }
}
