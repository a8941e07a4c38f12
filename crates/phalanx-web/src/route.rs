//! The definition of an API route: its method, path, parameters and handler.

use axum::response::Response;
use futures_util::future::BoxFuture;
use phalanx::OperatorRole;
use phalanx_operator::forms::Trouble;

use crate::request::ApiRequest;

/// The future that a route's handler returns.
pub(crate) type HandlerFuture = BoxFuture<'static, Result<Response, Trouble>>;

/// The HTTP method of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Get,
    Post,
    Put,
    Delete,
}

impl Verb {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
            Self::Put => "PUT",
            Self::Delete => "DELETE",
        }
    }
}

/// An API route, with its handler and its OpenAPI documentation.
pub(crate) struct Route {
    pub(crate) verb: Verb,
    /// The route's path, relative to `v1/`.
    pub(crate) path: &'static str,
    /// A one-sentence summary for the OpenAPI document.
    pub(crate) summary: &'static str,
    /// The minimum role, for documentation only. The node enforces its own permission table.
    pub(crate) role: OperatorRole,
    pub(crate) parameters: &'static [Parameter],
    /// The maximum number of body bytes that are held in memory, or 0 if the route takes no body.
    pub(crate) body_max: usize,
    /// Whether the route transfers an object's bytes. Its body is then an unlimited stream, and a `GET` route
    /// also accepts `HEAD`.
    pub(crate) is_transfer: bool,
    /// An example response for the OpenAPI document.
    pub(crate) sample: &'static str,
    pub(crate) handler: fn(ApiRequest) -> HandlerFuture,
}

/// A query parameter of a route.
pub(crate) struct Parameter {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    pub(crate) is_required: bool,
}

pub(crate) const fn required(name: &'static str, description: &'static str) -> Parameter {
    Parameter { name, description, is_required: true }
}

pub(crate) const fn optional(name: &'static str, description: &'static str) -> Parameter {
    Parameter { name, description, is_required: false }
}

impl Route {
    /// Creates a read-only `GET` route.
    pub(crate) const fn get(
        path: &'static str,
        summary: &'static str,
        parameters: &'static [Parameter],
        sample: &'static str,
        handler: fn(ApiRequest) -> HandlerFuture,
    ) -> Self {
        Self {
            verb: Verb::Get,
            path,
            summary,
            role: OperatorRole::Read,
            parameters,
            body_max: 0,
            is_transfer: false,
            sample,
            handler,
        }
    }

    /// Creates a `POST` route that makes a change.
    pub(crate) const fn post(
        path: &'static str,
        role: OperatorRole,
        summary: &'static str,
        parameters: &'static [Parameter],
        sample: &'static str,
        handler: fn(ApiRequest) -> HandlerFuture,
    ) -> Self {
        Self {
            verb: Verb::Post,
            path,
            summary,
            role,
            parameters,
            body_max: 0,
            is_transfer: false,
            sample,
            handler,
        }
    }

    /// Sets the route's method and its body size limit.
    pub(crate) const fn with_body(self, verb: Verb, body_max: usize) -> Self {
        Self { verb, body_max, ..self }
    }

    /// Marks the route as one that transfers an object's bytes.
    pub(crate) const fn transfer(self) -> Self {
        Self { is_transfer: true, ..self }
    }

    /// Returns whether the route accepts requests with this method.
    pub(crate) fn accepts(&self, method: &str) -> bool {
        method == self.verb.as_str() || method == "HEAD" && self.verb == Verb::Get && self.is_transfer
    }

    /// Returns whether the route makes a change, as every method but `GET` does.
    pub(crate) fn is_change(&self) -> bool {
        self.verb != Verb::Get
    }
}
