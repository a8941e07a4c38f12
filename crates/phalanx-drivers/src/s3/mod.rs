//! Lets a worker read the input files of batches from S3, and publish their results there.
//!
//! A batch names a secret in the vault, which holds the access keys and the endpoint. The worker has no access keys of its
//! own, and never asks an instance metadata service for any. Requests run on the node's Tokio runtime, whose I/O and time
//! drivers must be enabled.

mod bucket;
mod checksum;
mod client;
mod download;
mod existing;
mod profile;
mod sites;
mod tls;
mod upload;
mod xml;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use phalanx_jobs::items::s3::{Bucket, S3Access, S3Error};
use tokio::sync::Semaphore;

use self::client::Client;
use self::profile::{Profile, parse_endpoint};
use self::sites::Sites;

/// The end of the name of a bucket of S3 Express One Zone, which has other hosts and its own authentication.
const DIRECTORY_BUCKET_SUFFIX: &str = "--x-s3";

/// The S3 endpoints that a worker may contact. Pass them to the method `s3` of the node's builder.
///
/// # Examples
///
/// ```
/// use phalanx_drivers::s3::Endpoints;
///
/// let endpoints = Endpoints::new(["https://s3.eu-central-1.amazonaws.com", "http://minio.lab:9000"])?;
/// # Ok::<(), phalanx_drivers::s3::InvalidEndpoint>(())
/// ```
pub struct Endpoints {
    sites: Arc<Sites>,
    /// The connection pool. Loading the system's certificates takes time, so it is created on first use.
    http: OnceLock<Result<reqwest::Client, String>>,
    /// Limits the memory that buffers the parts of uploads. One permit is one MiB.
    buffers: Arc<Semaphore>,
}

phalanx_base::opaque_debug!(Endpoints);

/// The error for an endpoint that is not a valid URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("an endpoint is a URL with only a host and a port, such as https://s3.eu-central-1.amazonaws.com")]
#[non_exhaustive]
pub struct InvalidEndpoint;

impl Endpoints {
    /// Allows the endpoints with these URLs. `*` allows every endpoint.
    ///
    /// # Errors
    /// Fails if a URL has a scheme other than `http` or `https`, or has a user, a path or a query.
    pub fn new(urls: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, InvalidEndpoint> {
        let mut allowed = Vec::new();
        let mut allows_all = false;
        for url in urls {
            match url.as_ref() {
                "*" => allows_all = true,
                url => allowed.push(parse_endpoint(url).ok_or(InvalidEndpoint)?),
            }
        }

        Ok(Self {
            sites: Arc::new(Sites::new((!allows_all).then_some(allowed))),
            http: OnceLock::new(),
            buffers: Arc::new(Semaphore::new(upload::BUFFERS_MIB as usize)),
        })
    }
}

impl S3Access for Endpoints {
    fn open(
        &self,
        profile: &[u8],
        bucket: &str,
        retry_timeout: Duration,
    ) -> Result<Arc<dyn Bucket>, S3Error> {
        let profile = Profile::parse(profile).map_err(S3Error::Refused)?;
        if bucket.ends_with(DIRECTORY_BUCKET_SUFFIX) {
            let message = format!(
                "{bucket} is a directory bucket, which is not supported: use a general purpose bucket"
            );
            return Err(S3Error::Refused(message));
        }

        let http = self.http.get_or_init(tls::connection_pool).clone().map_err(S3Error::NotAllowed)?;
        let client = Arc::new(Client::new(http, self.sites.clone(), profile, bucket, retry_timeout));
        client.site().map_err(S3Error::NotAllowed)?;
        Ok(Arc::new(bucket::S3Bucket { client, buffers: self.buffers.clone() }))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;

    fn open(allowed: &[&str], endpoint: &str) -> Result<String, S3Error> {
        let profile = format!("AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=key\nAWS_ENDPOINT_URL={endpoint}");
        let bucket = Endpoints::new(allowed).unwrap().open(profile.as_bytes(), "lab", Duration::ZERO)?;
        Ok(bucket.location().to_owned())
    }

    #[test]
    fn only_listed_endpoints_are_allowed() {
        assert_eq!(open(&["https://S3.test:443/"], "https://s3.test").unwrap(), "https://s3.test/lab");
        assert!(open(&["*"], "http://s3.test:9000").is_ok());

        for other in ["http://s3.test", "https://s3.test:9000", "https://s3.test.other.test"] {
            assert!(matches!(open(&["https://s3.test"], other), Err(S3Error::NotAllowed(_))), "{other}");
        }
        assert!(matches!(open(&[], "https://s3.test"), Err(S3Error::NotAllowed(_))));
        assert!(Endpoints::new(["s3.test"]).is_err());
    }

    /// Starts a server that answers an upload with `put_status`, and has an empty bucket. Returns its URL.
    fn serve(put_status: u16) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());

        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let request: String = lines.take_while(|line| !line.is_empty()).collect();

                let status = match request.split(' ').next() {
                    Some("PUT") => put_status,
                    Some("GET") => 200,
                    _ => 501,
                };
                let body = "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>";
                let length = body.len();
                write!(
                    stream,
                    "HTTP/1.1 {status} -\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
                )
                .unwrap();
            }
        });
        endpoint
    }

    #[tokio::test]
    async fn internal_error_does_not_fail_the_check_of_the_permission_to_write() {
        let check = async |put_status| {
            let profile = format!(
                "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=key\nAWS_ENDPOINT_URL={}",
                serve(put_status)
            );
            let bucket =
                Endpoints::new(["*"]).unwrap().open(profile.as_bytes(), "lab", Duration::ZERO).unwrap();
            bucket.check_writable("out/").await
        };

        assert!(check(500).await.is_ok());
        assert!(matches!(check(503).await, Err(S3Error::Unavailable(_))));
        assert!(matches!(check(403).await, Err(S3Error::Refused(_))));
    }
}
