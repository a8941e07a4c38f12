//! Turns local files into a batch's content.

use std::fs::File;
use std::io::{self, Read};

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use phalanx_jobs::items::{CHUNK_BYTES, ChunkHash, ChunkStore, Content, ContentError, ContentWriter};

/// A store that keeps nothing, for computing the hash of content.
pub(super) struct Discard;

impl ChunkStore for Discard {
    fn put(&self, _: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        Box::pin(ready(Ok(())))
    }

    fn get(&self, _: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        Box::pin(ready(Err(ContentError("the chunk was not stored".to_owned()))))
    }
}

/// Stores the bytes of a file.
pub(super) async fn store_file(store: &dyn ChunkStore, file: &File) -> io::Result<Content> {
    let (mut writer, mut buffer) = (ContentWriter::new(store), Vec::new());
    while file.take(CHUNK_BYTES as u64).read_to_end(&mut buffer)? > 0 {
        writer.write(&buffer).await.map_err(io::Error::other)?;
        buffer.clear();
        // Hashing a large file never waits, and would otherwise keep Ctrl-C from being handled.
        tokio::task::consume_budget().await;
    }
    writer.finish().await.map_err(io::Error::other)
}
