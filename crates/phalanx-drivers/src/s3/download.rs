//! Downloads one version of an object, and verifies it.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use phalanx_jobs::items::CHUNK_BYTES;
use phalanx_jobs::items::s3::{Download, Object, Version};
use reqwest::{Method, Response, StatusCode};

use super::checksum::Verifier;
use super::client::{Action, Client, Failure, Request, header, read_piece};

/// Returns the version of an object from its ETag, which may be weak or empty, and its modification time.
pub(super) fn version(etag: &str, modified: SystemTime) -> Version {
    match etag.trim_start_matches("W/").trim_matches('"') {
        "" => Version::Modified(modified.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()),
        etag => Version::Etag(etag.to_owned()),
    }
}

fn time_in(response: &Response, name: &str) -> Option<SystemTime> {
    httpdate::parse_http_date(header(response, name)?).ok()
}

fn version_in(response: &Response) -> Version {
    let modified = time_in(response, "last-modified").unwrap_or(UNIX_EPOCH);
    version(header(response, "etag").unwrap_or_default(), modified)
}

/// Returns whether any later change gives the object another version. A time does so only once its second has passed.
fn is_settled(response: &Response) -> bool {
    match (version_in(response), time_in(response, "last-modified"), time_in(response, "date")) {
        (Version::Etag(_), ..) => true,
        (Version::Modified(_), Some(modified), Some(now)) => modified < now,
        (Version::Modified(_), ..) => false,
    }
}

/// Starts to download the current version of an object.
pub(super) async fn download(client: &Arc<Client>, key: &str) -> Result<Download, Failure> {
    let mode = [("x-amz-checksum-mode", "ENABLED".to_owned())];
    let headers: &[_] = if client.profile.checks_downloads { &mode } else { &[] };
    let mut request = Request { headers, ..Request::new(Method::GET, key) };
    let mut response = client.send(&request).await?;

    // Google Cloud Storage decompresses an object with `Content-Encoding: gzip`, and omits its size, unless the client
    // accepts gzip. That is not the first choice, because a proxy could then compress any other object.
    if response.content_length().is_none() {
        request.accepts_gzip = true;
        response = client.send(&request).await?;
    }
    let len = response.content_length();
    let len =
        len.ok_or_else(|| Failure::permanent("", "the server does not state the object's size".to_owned()))?;

    let object = Object { key: key.to_owned(), len, version: version_in(&response) };
    let is_settled = is_settled(&response);
    let reader = Reader {
        client: client.clone(),
        object: object.clone(),
        accepts_gzip: request.accepts_gzip,
        verifier: if client.profile.checks_downloads { Verifier::of(&response) } else { None },
        response: Some(response),
        received: 0,
        buffer: Bytes::new(),
    };
    let body = stream::try_unfold(reader, |mut reader| async move {
        match reader.next().await {
            Ok(piece) => Ok(piece.map(|piece| (piece, reader))),
            Err(failure) => Err(reader.client.explain(Action::Read, &reader.object.key, &failure)),
        }
    });
    Ok(Download { object, is_settled, body: body.boxed() })
}

/// Reads one version of an object. If the download is interrupted, resumes it with a range request.
struct Reader {
    client: Arc<Client>,
    object: Object,
    accepts_gzip: bool,
    verifier: Option<Verifier>,
    response: Option<Response>,
    received: u64,
    /// The received bytes that have not been returned yet.
    buffer: Bytes,
}

impl Reader {
    async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        let mut backoff = self.client.backoff();
        while self.buffer.is_empty() && self.received < self.object.len {
            match self.receive().await {
                Ok(()) => {}
                Err(failure) if failure.status == Some(StatusCode::PRECONDITION_FAILED) => {
                    return Err(Failure::broken("the object was replaced during its download"));
                }
                Err(failure) => backoff.wait(failure).await?,
            }
        }

        // The check precedes the last piece, after which a reader may stop.
        if self.received >= self.object.len && self.verifier.take().is_some_and(|it| !it.matches()) {
            let reason = "the download does not have the object's checksum; if this server's ETags only look like MD5 \
                          hashes, set AWS_RESPONSE_CHECKSUM_VALIDATION=when_required";
            return Err(Failure::permanent("", reason.to_owned()));
        }

        let piece = self.buffer.split_to(self.buffer.len().min(CHUNK_BYTES));
        Ok((!piece.is_empty()).then_some(piece))
    }

    /// Fills the buffer. After a failure, the next call sends a new request.
    async fn receive(&mut self) -> Result<(), Failure> {
        let mut response = match self.response.take() {
            Some(response) => response,
            None => self.resume().await?,
        };

        self.buffer =
            read_piece(&mut response).await?.ok_or_else(|| Failure::broken("the response is incomplete"))?;
        self.received += self.buffer.len() as u64;
        if let Some(verifier) = &mut self.verifier {
            verifier.update(&self.buffer);
        }
        self.response = Some(response);
        Ok(())
    }

    async fn resume(&self) -> Result<Response, Failure> {
        let Object { key, len, version } = &self.object;
        let mut headers = vec![("range", format!("bytes={}-", self.received))];
        if let Version::Etag(etag) = version {
            headers.push(("if-match", format!("\"{etag}\"")));
        }
        let request =
            Request { headers: &headers, accepts_gzip: self.accepts_gzip, ..Request::new(Method::GET, key) };
        let response = self.client.send_once(&request).await?;

        // A proxy may ignore `If-Match` or `Range`, so check that the response is the rest of the same version.
        let is_rest =
            response.content_length() == Some(len - self.received) && version_in(&response) == *version;
        if is_rest { Ok(response) } else { Err(Failure::broken("the server cannot resume the download")) }
    }
}
