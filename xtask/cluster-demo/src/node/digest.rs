//! The workers' handler of the batch items.

use std::ffi::OsString;

use phalanx::{JobHandler, TaskContext};

use crate::protocol::{Digest, Summary};

pub(crate) struct Digester;

impl JobHandler<Digest> for Digester {
    async fn task(&self, _: TaskContext<Digest>, path: OsString) -> Result<Summary, String> {
        Summary::read(path.into()).await.map_err(|error| error.to_string())
    }
}
