//! `phalanx docker images`, `pull` and `load`: manage the images on a worker.

use bytes::{Bytes, BytesMut};
use clap::Args;
use futures_util::{Stream, stream};
use phalanx::NodeId;
use phalanx_drivers::docker::load;
use phalanx_operator::api::Text;
use phalanx_operator::api::docker::{ImageView, ListImages, PullImage};
use phalanx_operator::forms::ApiError;
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt, stdin};

use super::list::short;
use crate::exit::Failure;
use crate::local_path::LocalPath;
use crate::output::{Format, FormatArguments, Table, print, print_json, print_table};
use crate::size::Size;
use crate::target::Target;

/// Size of each read from an image archive.
const READ_BYTES: usize = 256 << 10;

#[derive(Debug, Args)]
#[command(after_help = "Example: phalanx docker images camera-7")]
pub(super) struct Images {
    /// Name of the worker
    node: NodeId,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Prints the image ID. The worker's configuration must allow pulling: drivers.docker.pull = true.
Example: phalanx docker pull camera-7 registry.example/team/app:3")]
pub(super) struct Pull {
    /// Name of the worker
    node: NodeId,
    /// Image reference, such as busybox:1
    image: String,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Prints the references of the loaded images. The worker's configuration must set \
drivers.docker.archive-bytes-max and allow every image name in the archive.
Example: docker save app:3 | phalanx docker load camera-7 -")]
pub(super) struct Load {
    /// Name of the worker
    node: NodeId,
    /// Archive created by `docker save`, or - to read from standard input
    file: LocalPath,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Images {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let images = self.target.invoke(ListImages { node: Text(self.node) }).await?;
        self.format.print(&images, |images| print_table(&table(images)))
    }
}

fn table(images: &[ImageView]) -> Table {
    let mut table = Table::new(&["IMAGE", "ID", "SIZE", "CREATED"]).key_columns(&["IMAGE"]);
    for image in images.iter().cloned() {
        table.row([image.image, short(&image.id), Size(image.bytes).to_string(), image.created]);
    }
    table
}

impl Pull {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let pulled = self.target.invoke(PullImage { node: Text(self.node), image: self.image }).await?;
        self.format.print(&pulled, |pulled| print(&format!("{}\n", pulled.id)))
    }
}

impl Load {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let archive: Box<dyn AsyncRead + Send + Unpin> = if self.file.as_os_str() == "-" {
            Box::new(stdin())
        } else {
            let file = tokio::fs::File::open(&self.file).await;
            Box::new(file.map_err(|error| Failure::usage(format!("{}: {error}", self.file.display())))?)
        };
        let worker = self.target.calls().await?.worker(&self.node);
        let loaded = load(&worker, chunks(archive)).await.map_err(ApiError::from)?;
        match self.format.output {
            Format::Json => print_json(&json!({"images": loaded})),
            Format::Table => print(&loaded.iter().map(|image| format!("{image}\n")).collect::<String>()),
        }
    }
}

/// Converts an archive reader into a stream of chunks.
fn chunks<R: AsyncRead + Send + Unpin>(archive: R) -> impl Stream<Item = std::io::Result<Bytes>> + Send {
    stream::try_unfold(archive, async |mut archive| {
        let mut buffer = BytesMut::with_capacity(READ_BYTES);
        let length = archive.read_buf(&mut buffer).await?;
        Ok((length > 0).then(|| (buffer.freeze(), archive)))
    })
}

#[cfg(test)]
mod tests {
    use phalanx_drivers::docker::ImageInfo;

    use super::*;
    use crate::output::samples::received;

    #[test]
    fn images_are_listed() {
        let image = ImageInfo {
            reference: "docker.io/library/busybox:1".to_owned(),
            id: format!("sha256:{}", "0123456789abcdef".repeat(4)),
            bytes: 5 << 20,
            created_s: 1_700_000_000,
        };
        let images = received(&[ImageView::from(image)]);
        insta::assert_snapshot!(format!("{}\n{:#}", table(&images).render(false), json!(images[0])));
        insta::assert_snapshot!(table(&images).at_widths());
    }
}
