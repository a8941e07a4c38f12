//! The dashboard's static files, which are embedded in the binary. The content security policy lets the
//! dashboard load only these, and forbids framing it.

use std::borrow::Cow;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use phalanx_operator::forms::Code;

use crate::response::error_with_status;
use crate::shared::Shared;

const POLICY: &str =
    "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; object-src 'none'";

macro_rules! files {
    ($($name:literal)*) => {
        /// The embedded files, each with its path relative to `assets`.
        const FILES: &[(&str, &[u8])] = &[$(($name, include_bytes!(concat!("../assets/", $name)))),*];
    };
}

files! {
    "app.js"
    "icon.svg"
    "index.html"
    "pages/attempt.js"
    "pages/batch.js"
    "pages/batches.js"
    "pages/clients.js"
    "pages/data.js"
    "pages/discovery.js"
    "pages/job.js"
    "pages/jobs.js"
    "pages/metrics.js"
    "pages/node.js"
    "pages/nodes.js"
    "pages/overview.js"
    "pages/placement.js"
    "pages/report.js"
    "pages/schedule.js"
    "pages/schedules.js"
    "pages/set.js"
    "pages/task.js"
    "pages/tasks.js"
    "pages/topics.js"
    "pages/usage.js"
    "pages/versions.js"
    "parts/action.js"
    "parts/ansi.js"
    "parts/api.js"
    "parts/banners.js"
    "parts/chart.js"
    "parts/cluster.js"
    "parts/confirm.js"
    "parts/connection.js"
    "parts/demo.js"
    "parts/error.js"
    "parts/escape.js"
    "parts/events.js"
    "parts/filter.js"
    "parts/format.js"
    "parts/gauge.js"
    "parts/graph.js"
    "parts/header.js"
    "parts/items.js"
    "parts/labels.js"
    "parts/list.js"
    "parts/log.js"
    "parts/paged.js"
    "parts/poll.js"
    "parts/progress.js"
    "parts/recording.js"
    "parts/ring.js"
    "parts/router.js"
    "parts/rows.js"
    "parts/state.js"
    "parts/stream.js"
    "parts/table.js"
    "parts/text.js"
    "parts/tick.js"
    "parts/timeline.js"
    "parts/token.js"
    "style.css"
    "vendor/LICENSE"
    "vendor/preact.js"
}

/// Returns the content type for a file name.
fn content_type(name: &str) -> &'static str {
    match name.rsplit_once('.').map_or("", |(_, extension)| extension) {
        "html" => "text/html; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "json" => "application/json",
        _ => "text/plain; charset=utf-8",
    }
}

/// Returns the contents of the asset at this path.
fn find(name: &str) -> Option<Cow<'static, [u8]>> {
    // In debug builds, read from a directory, so that dashboard changes show without a rebuild.
    #[cfg(debug_assertions)]
    if let Some(directory) = std::env::var_os("PHALANX_WEB_ASSETS") {
        let is_inside = name.split('/').all(|segment| !segment.is_empty() && !segment.starts_with('.'));
        return std::fs::read(std::path::Path::new(&directory).join(name))
            .ok()
            .filter(|_| is_inside)
            .map(Cow::Owned);
    }
    FILES.iter().find(|(own, _)| *own == name).map(|(_, bytes)| Cow::Borrowed(*bytes))
}

/// Returns the path and contents of every text asset.
pub(crate) fn files() -> impl Iterator<Item = (&'static str, String)> {
    FILES.iter().filter_map(|(name, _)| Some((*name, String::from_utf8(find(name)?.into_owned()).ok()?)))
}

pub(crate) async fn serve(State(shared): State<Arc<Shared>>, request: Request) -> Response {
    if let Err(error) = shared.origins.check(&request) {
        return error_with_status(StatusCode::FORBIDDEN, Code::Denied, error.message());
    }
    let name = match request.uri().path().trim_start_matches('/') {
        "" => "index.html",
        name => name,
    };
    let Some(bytes) = find(name) else {
        return error_with_status(StatusCode::NOT_FOUND, Code::NotFound, "no such file");
    };
    let headers = [
        (header::CONTENT_TYPE, content_type(name)),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::X_FRAME_OPTIONS, "DENY"),
        (header::REFERRER_POLICY, "no-referrer"),
        // The assets change with each upgrade, so browsers must revalidate them.
        (header::CACHE_CONTROL, "no-cache"),
    ];
    let body = match bytes {
        Cow::Borrowed(bytes) => Body::from(bytes),
        Cow::Owned(bytes) => Body::from(bytes),
    };
    (headers, body).into_response()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use std::path::Path;

    use super::*;

    fn collect_files(directory: &Path, prefix: &str, found: &mut Vec<String>) {
        for entry in std::fs::read_dir(directory).unwrap() {
            let entry = entry.unwrap();
            let name = format!("{prefix}{}", entry.file_name().to_str().unwrap());
            match entry.file_type().unwrap().is_dir() {
                true => collect_files(&entry.path(), &format!("{name}/"), found),
                false => found.push(name),
            }
        }
    }

    #[test]
    fn every_asset_file_is_embedded() {
        let mut on_disk = Vec::new();
        collect_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("assets"), "", &mut on_disk);
        on_disk.sort();
        let mut names: Vec<&str> = FILES.iter().map(|(name, _)| *name).collect();
        names.sort_unstable();
        assert_eq!(names, on_disk, "list every file of the assets directory in `files!`");
    }
}
