//! The declaration of an operation.

use std::any::Any;

use futures_util::future::BoxFuture;
use phalanx::OperatorRole;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use serde_path_to_error::Segment;

use super::{Context, Requirement};
use crate::forms::ApiError;
use crate::quorum::RecordAccess;

/// A request that an operator can make.
///
/// The type's doc comment is the route's summary, and its fields are the parameters. It must deny unknown
/// fields, so that an older node never ignores a condition. Parameters that are null, false or an empty list are
/// not sent, so a new one needs such a default, and an older node refuses it only when it is used.
pub trait ApiOperation: Serialize + DeserializeOwned + JsonSchema + Send + 'static {
    /// The operation's name, route and role.
    const SPEC: Spec;

    /// The result, which the CLI prints with `-o json`. A field that a later version adds needs a default.
    type Response: Serialize + DeserializeOwned + JsonSchema + Send + 'static;

    /// Returns the permission that the node requires, which may depend on the parameters.
    fn permission(&self) -> Requirement {
        Self::SPEC.requirement()
    }

    /// Returns the object of a change, for the audit log. It must contain no secret.
    fn subject(&self) -> String {
        Self::SPEC.subject.and_then(|key| Some(json!(self)[key].as_str()?.to_owned())).unwrap_or_default()
    }

    /// Returns whether the operation reads or changes durable records, and so waits for consensus.
    fn uses_records(&self) -> bool {
        RECORD_ROUTES.iter().any(|prefix| Self::SPEC.path.starts_with(prefix))
    }

    /// Does the work. Callers use [`Context::invoke`].
    fn run(self, cx: &Context) -> impl Future<Output = Result<Self::Response, ApiError>> + Send;
}

/// The HTTP method of an operation. Every method but `Get` makes a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    Get,
    Post,
    Put,
    Delete,
}

impl Method {
    /// Returns the method's name, such as `GET`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
            Self::Put => "PUT",
            Self::Delete => "DELETE",
        }
    }
}

/// Where an HTTP request has the parameters, and what its body holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    /// The parameters are in the query, and there is no body.
    Query,
    /// The body is the JSON object of the parameters.
    Json,
    /// The parameters are in the query. The body has at most this many bytes.
    Bytes(usize),
}

/// The static part of an operation's declaration.
#[derive(Debug, Clone, Copy)]
pub struct Spec {
    /// The name on the wire, and the OpenAPI `operationId`.
    pub name: &'static str,
    /// The route's method.
    pub method: Method,
    /// The route's path, relative to `v1/`.
    pub path: &'static str,
    /// The minimum role.
    pub role: OperatorRole,
    /// The form of the HTTP request.
    pub input: Input,
    /// Whether the response is a credential that outlives the request.
    pub issues_credential: bool,
    /// The action of a change in the audit log and the metrics.
    pub(super) action: &'static str,
    pub(super) runs_in_node: bool,
    pub(super) subject: Option<&'static str>,
    /// The job class that the operator must be allowed to run, if it is the same for every request.
    pub class: Option<&'static str>,
}

impl Spec {
    /// Declares an operation that runs in the node. A change gets one audit entry and is counted under `name`.
    #[must_use]
    pub const fn new(name: &'static str, method: Method, path: &'static str, role: OperatorRole) -> Self {
        Self {
            name,
            method,
            path,
            role,
            input: Input::Query,
            issues_credential: false,
            action: name,
            runs_in_node: true,
            subject: None,
            class: None,
        }
    }

    /// Declares a read that every operator may make.
    #[must_use]
    pub const fn get(name: &'static str, path: &'static str) -> Self {
        Self::new(name, Method::Get, path, OperatorRole::Read)
    }

    /// Declares a change with the method `POST`.
    #[must_use]
    pub const fn post(name: &'static str, path: &'static str, role: OperatorRole) -> Self {
        Self::new(name, Method::Post, path, role)
    }

    /// Names the parameter that is the object of the change in the audit log.
    pub(super) const fn about(self, parameter: &'static str) -> Self {
        Self { subject: Some(parameter), ..self }
    }

    /// Requires the permission to run a job class, in place of the role `run`.
    #[must_use]
    pub const fn for_class(self, class: &'static str) -> Self {
        Self { class: Some(class), ..self }
    }

    pub(super) fn requirement(&self) -> Requirement {
        self.class.map_or(Requirement::Role(self.role), |class| Requirement::Class(class.to_owned()))
    }

    /// Keeps the action under which a released version audits and counts the change.
    #[must_use]
    pub const fn audited_as(self, action: &'static str) -> Self {
        Self { action, ..self }
    }

    /// Leaves a step out of the audit log, because it has no effect without a later operation that is audited.
    pub(super) const fn unaudited(self) -> Self {
        self.audited_as("")
    }

    /// Runs the operation in the caller's process, because it handles a private key or a user's data, or only
    /// calls a worker. The node then authorizes and audits each of its requests.
    #[must_use]
    pub const fn in_caller(self) -> Self {
        Self { runs_in_node: false, ..self }
    }

    /// Accepts a body of at most `bytes_max` bytes. The operation runs [in the caller](Self::in_caller).
    #[must_use]
    pub const fn with_body(self, bytes_max: usize) -> Self {
        Self { input: Input::Bytes(bytes_max), ..self.in_caller() }
    }

    /// Runs an operation [with a body](Self::with_body) in the node. The body must fit in one request.
    pub(super) const fn in_node(self) -> Self {
        Self { runs_in_node: true, ..self }
    }

    /// Takes the parameters as a JSON body, because they are nested or must not appear in a URL.
    #[must_use]
    pub const fn with_json(self) -> Self {
        Self { input: Input::Json, ..self }
    }

    /// Marks the response as a credential. A web server that lends out its own user's access refuses the route.
    #[must_use]
    pub const fn credential(self) -> Self {
        Self { issues_credential: true, ..self }
    }

    /// Returns whether the operation makes a change.
    #[must_use]
    pub fn is_change(&self) -> bool {
        self.method != Method::Get
    }
}

/// The JSON schemas of a request and its response.
#[derive(Debug, Clone, Copy)]
pub struct Schemas {
    /// Generates the request's schema.
    pub request: fn(&mut SchemaGenerator) -> Schema,
    /// Generates a reference to the response's schema.
    pub response: fn(&mut SchemaGenerator) -> Schema,
}

impl Schemas {
    /// Returns the schemas of these two types.
    #[must_use]
    pub const fn of<Request: JsonSchema, Response: JsonSchema>() -> Self {
        Self { request: Request::json_schema, response: SchemaGenerator::subschema_for::<Response> }
    }
}

/// An operation with its types erased, for servers that look it up by name or route.
#[derive(Debug)]
pub struct Entry {
    /// The operation's name, route and role.
    pub spec: Spec,
    /// The schemas of the operation's request and response.
    pub schemas: Schemas,
    parse: fn(Value) -> Result<Box<dyn ErasedOperation>, ApiError>,
    serialize_response: fn(Box<dyn Any + Send>) -> serde_json::Result<Value>,
}

impl Entry {
    pub(super) const fn of<O: ApiOperation>() -> Self {
        Self {
            spec: O::SPEC,
            schemas: Schemas::of::<O, O::Response>(),
            parse: |parameters| Ok(Box::new(parse::<O>(parameters)?)),
            serialize_response: |response| serde_json::to_value(downcast::<O::Response>(response)),
        }
    }

    /// Invokes the operation with parameters in JSON.
    pub async fn invoke(&self, cx: Context, parameters: Value) -> Result<Value, ApiError> {
        let response = cx.invoke_erased((self.parse)(parameters)?).await?;
        (self.serialize_response)(response).map_err(ApiError::failed)
    }
}

/// Parses a request's parameters.
///
/// # Errors
/// Returns a usage error that names the invalid parameter.
pub fn parse<T: DeserializeOwned>(parameters: Value) -> Result<T, ApiError> {
    serde_path_to_error::deserialize(parameters).map_err(|error| match error.path().iter().next() {
        // Each step of a pipeline has the parameters of a whole batch.
        Some(Segment::Map { key }) if key == "steps" => ApiError::usage(error),
        Some(parameter) => ApiError::usage(format!("{parameter}: {}", error.inner())),
        None => ApiError::usage(error.inner()),
    })
}

/// The route prefixes of the operations on durable records. `node/label` and `node/drain` are absent, because
/// they can be temporary: only the write that makes them permanent needs the quorum.
pub(super) const RECORD_ROUTES: &[&str] = &[
    "job",
    "data/set",
    "data/health",
    "data/move",
    "data/adopt",
    "data/accept-loss",
    "topics/rule",
    "mqtt/account",
    "mqtt/revocation",
    "certificate",
    "token",
    "operator/invite",
    "worker/invite",
    "vault",
    "records",
];

/// The result of an [`ErasedOperation`]. The box holds its [`ApiOperation::Response`].
pub(super) type ErasedResult = Result<Box<dyn Any + Send>, ApiError>;

pub(super) fn downcast<Response: 'static>(response: Box<dyn Any + Send>) -> Response {
    *response.downcast().expect("an operation returns its own type of response")
}

/// An [`ApiOperation`] as a trait object, so that the code that dispatches, authorizes and audits operations is
/// compiled once, and not once for each of them.
pub(super) trait ErasedOperation: Send {
    fn spec(&self) -> Spec;
    fn requirement(&self) -> Requirement;
    fn record_access(&self) -> RecordAccess;
    /// Returns the action and the object for the audit log, if the operation is audited.
    fn audited_change(&self) -> Option<(&'static str, String)>;
    fn parameters(&self) -> serde_json::Result<Value>;
    fn parse_response(&self, response: Value) -> serde_json::Result<Box<dyn Any + Send>>;
    fn run_erased(self: Box<Self>, cx: &Context) -> BoxFuture<'_, ErasedResult>;
}

impl<O: ApiOperation> ErasedOperation for O {
    fn spec(&self) -> Spec {
        O::SPEC
    }

    fn requirement(&self) -> Requirement {
        self.permission()
    }

    fn record_access(&self) -> RecordAccess {
        match self.uses_records() {
            false => RecordAccess::None,
            // A `POST` that every operator may send is a dry run.
            true if O::SPEC.is_change() && O::SPEC.role > OperatorRole::Read => RecordAccess::Write,
            true => RecordAccess::Read,
        }
    }

    fn audited_change(&self) -> Option<(&'static str, String)> {
        (O::SPEC.is_change() && !O::SPEC.action.is_empty()).then(|| (O::SPEC.action, self.subject()))
    }

    fn parameters(&self) -> serde_json::Result<Value> {
        serde_json::to_value(self)
    }

    fn parse_response(&self, response: Value) -> serde_json::Result<Box<dyn Any + Send>> {
        Ok(Box::new(serde_json::from_value::<O::Response>(response)?))
    }

    fn run_erased(self: Box<Self>, cx: &Context) -> BoxFuture<'_, ErasedResult> {
        Box::pin(async move { Ok(Box::new(self.run(cx).await?) as _) })
    }
}
