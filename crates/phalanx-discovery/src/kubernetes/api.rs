//! Sends requests to the Kubernetes API server.

use std::time::Duration;

use reqwest::header::{ACCEPT, RETRY_AFTER};
use reqwest::{Client, Response, StatusCode, Url};
use tokio::time::timeout;

use super::error::ApiError;
use super::objects::{Resource, Status};
use super::setup::{Access, Token};
use super::{Kubernetes, check_label, setup};
use crate::DiscoverContext;
use crate::http::{self, HttpError, quoted, read_body, transfer};

/// The maximum size of an error response from the API server.
const STATUS_BYTES_MAX: usize = 64 << 10;

/// A Kubernetes API client that lives for one lookup or one watch.
pub(super) struct Api<'a> {
    pub(super) strategy: &'a Kubernetes,
    client: Client,
    pub(super) server: String,
    token: Token,
    namespace: String,
    collection: Url,
}

impl Resource {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::EndpointSlices => "endpointslices",
            Self::Pods => "pods",
        }
    }

    fn group(self) -> &'static str {
        match self {
            Self::EndpointSlices => "discovery.k8s.io",
            Self::Pods => "",
        }
    }

    fn path(self) -> &'static str {
        match self {
            Self::EndpointSlices => "apis/discovery.k8s.io/v1",
            Self::Pods => "api/v1",
        }
    }
}

impl<'a> Api<'a> {
    /// Creates a client from the configuration files and environment variables. Does not contact the server.
    pub(super) fn open(strategy: &'a Kubernetes, context: &DiscoverContext) -> Result<Self, ApiError> {
        let setup_error = |error: HttpError| ApiError::Setup(error.to_string());
        let Access { server, namespace, token, tls } = setup::access(strategy)?;
        let namespace = match strategy.namespace.clone().or(namespace) {
            Some(namespace) => namespace,
            None => setup::own_namespace()?,
        };
        check_label("namespace", &namespace).map_err(|error| ApiError::Setup(error.to_string()))?;
        let resource = strategy.resource;
        let (path, plural) = (resource.path(), resource.as_str());
        let collection = Url::parse(&format!("{server}/{path}/namespaces/{namespace}/{plural}"))
            .map_err(|error| ApiError::Setup(error.to_string()))?;
        let client = http::client(context, &tls).map_err(setup_error)?;
        Ok(Self { strategy, client, server, token, namespace, collection })
    }

    /// Returns the URL and label selector of the request, for the journal and logs.
    pub(super) fn name(&self) -> String {
        format!("{}?labelSelector={}", self.collection, self.strategy.selector)
    }

    /// Sends a GET request, and returns the response if its status is 200. After a 401, retries once and
    /// reads the token file again, because the token may have just been rotated.
    pub(super) async fn get(&self, verb: &'static str, query: &[(&str, &str)]) -> Result<Response, ApiError> {
        let mut response = self.get_once(query).await?;
        if response.status() == StatusCode::UNAUTHORIZED {
            response = self.get_once(query).await?;
        }
        if response.status() == StatusCode::OK {
            Ok(response)
        } else {
            Err(self.response_error(verb, response).await)
        }
    }

    async fn get_once(&self, query: &[(&str, &str)]) -> Result<Response, ApiError> {
        let mut request = self
            .client
            .get(self.collection.clone())
            .query(&[("labelSelector", self.strategy.selector.as_str())])
            .query(query)
            .header(ACCEPT, "application/json");
        if let Some(token) = self.token.read()? {
            request = request.bearer_auth(token);
        }
        let response = timeout(self.strategy.request_time_max, request.send()).await;
        let response = response.map_err(|_| self.timeout_error())?;
        response.map_err(|error| ApiError::transfer(&self.server, transfer(error)))
    }

    /// Reads a complete response body, within the request timeout.
    pub(super) async fn body(&self, mut response: Response, bytes_max: usize) -> Result<Vec<u8>, ApiError> {
        let body = timeout(self.strategy.request_time_max, read_body(&mut response, bytes_max)).await;
        body.map_err(|_| self.timeout_error())?.map_err(|error| ApiError::transfer(&self.server, error))
    }

    fn timeout_error(&self) -> ApiError {
        let seconds = self.strategy.request_time_max.as_secs_f32();
        ApiError::Unreachable { server: self.server.clone(), reason: format!("timed out after {seconds} s") }
    }

    /// Converts an error response from the API server into an `ApiError`.
    async fn response_error(&self, verb: &'static str, response: Response) -> ApiError {
        let status = response.status();
        let retry_after = response.headers().get(RETRY_AFTER);
        let retry_after = retry_after
            .and_then(|seconds| seconds.to_str().ok()?.trim().parse().ok())
            .map(Duration::from_secs);
        let body = self.body(response, STATUS_BYTES_MAX).await.unwrap_or_default();
        // Proxies respond with their own error pages, which are not worth quoting.
        let message =
            serde_json::from_slice::<Status>(&body).map(|status| status.message).unwrap_or_default();
        let message = match quoted(&message) {
            empty if empty.is_empty() => status.canonical_reason().unwrap_or("no reason given").to_owned(),
            message => message,
        };
        let resource = self.strategy.resource;
        match status.as_u16() {
            401 => ApiError::Unauthorized,
            403 => ApiError::Forbidden {
                verb,
                resource: resource.as_str(),
                group: resource.group(),
                namespace: self.namespace.clone(),
                message,
            },
            410 => ApiError::Gone,
            status @ (429 | 503 | 504) => ApiError::Busy { status, retry_after, message },
            status => ApiError::Status { status, message },
        }
    }
}
