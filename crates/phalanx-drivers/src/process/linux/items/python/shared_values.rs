//! Provides the blobs of shared values, which an interpreter requests while it unpickles a call.
//!
//! All interpreters of a user get hard links to one cached file, so they share its pages.

use phalanx_jobs::items::{Content, ItemFailure, ItemRun, NamedFile};

use crate::items::{Invocation, Scope, Template, not_started};
use crate::process::linux::items::directory::as_path;
use crate::process::linux::items::files;
use crate::process::linux::items::site::Site;

/// The environment variable that shows an interpreter that the agent answers its requests.
pub(super) const VARIABLE: &str = "PHALANX_SHARED_VALUES";

/// The path of the requested blob, from which the interpreter moves it.
const PATH: &[u8] = b"in/shared";

/// Returns the blob that a response requests. Such a response has a zero byte, the size and the hash.
pub(super) fn requested(output: &[u8]) -> Option<Content> {
    let (len, hash) = output.strip_prefix(&[0])?.split_first_chunk()?;
    Some(Content::Stored { len: u64::from_le_bytes(*len), hash: hash.try_into().ok()? })
}

/// Puts a blob of the item's batch into the slot's directory.
pub(super) async fn stage(
    site: &Site,
    template: &Template,
    content: Content,
    run: &ItemRun,
) -> Result<(), ItemFailure> {
    template.check_uploads([(&b"shared"[..], content.size())].into_iter()).map_err(not_started)?;
    files::check_capacity(site, content.size())?;
    if template.source(run, Scope::Uploads).link(&content, &site.directory, as_path(PATH)).await? {
        return Ok(());
    }
    let inputs = vec![(NamedFile { path: PATH.into(), is_executable: false, content }, 0)];
    files::stage_input(site, template, &Invocation { inputs, ..Invocation::default() }, run).await
}
