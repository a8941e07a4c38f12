//! One question of the API: where it is asked, what it takes, and what answers.

use axum::response::Response;
use futures_util::future::BoxFuture;
use phalanx::Right;
use phalanx_operator::forms::Trouble;

use crate::asked::Asked;

/// What becomes of a question.
pub(crate) type Answered = BoxFuture<'static, Result<Response, Trouble>>;

/// What a question does, as HTTP has it.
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

/// A question.
pub(crate) struct Route {
    pub(crate) verb: Verb,
    /// Below `v1/`.
    pub(crate) path: &'static str,
    /// What it tells or does, in a sentence.
    pub(crate) about: &'static str,
    /// What an operator needs for it at least. The node decides, by its one table of rights.
    pub(crate) right: Right,
    pub(crate) parameters: &'static [Parameter],
    /// The most bytes of its body that are held in memory; 0 where it has none.
    pub(crate) body_max: usize,
    /// Whether the route moves an object's bytes: its body is an unlimited stream, and a `GET` also answers `HEAD`.
    pub(crate) is_transfer: bool,
    /// What it may answer.
    pub(crate) sample: &'static str,
    pub(crate) run: fn(Asked) -> Answered,
}

/// Something that a question takes behind its `?`.
pub(crate) struct Parameter {
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    pub(crate) is_needed: bool,
}

pub(crate) const fn needed(name: &'static str, about: &'static str) -> Parameter {
    Parameter { name, about, is_needed: true }
}

pub(crate) const fn optional(name: &'static str, about: &'static str) -> Parameter {
    Parameter { name, about, is_needed: false }
}

impl Route {
    /// A question that only shows something.
    pub(crate) const fn get(
        path: &'static str,
        about: &'static str,
        parameters: &'static [Parameter],
        sample: &'static str,
        run: fn(Asked) -> Answered,
    ) -> Self {
        Self {
            verb: Verb::Get,
            path,
            about,
            right: Right::Read,
            parameters,
            body_max: 0,
            is_transfer: false,
            sample,
            run,
        }
    }

    /// One that changes something.
    pub(crate) const fn post(
        path: &'static str,
        right: Right,
        about: &'static str,
        parameters: &'static [Parameter],
        sample: &'static str,
        run: fn(Asked) -> Answered,
    ) -> Self {
        Self {
            verb: Verb::Post,
            path,
            about,
            right,
            parameters,
            body_max: 0,
            is_transfer: false,
            sample,
            run,
        }
    }

    /// The same with a body.
    pub(crate) const fn with_body(self, verb: Verb, body_max: usize) -> Self {
        Self { verb, body_max, ..self }
    }

    /// Marks the route as one that moves an object's bytes.
    pub(crate) const fn transfer(self) -> Self {
        Self { is_transfer: true, ..self }
    }

    /// Whether the route answers requests with this method.
    pub(crate) fn accepts(&self, method: &str) -> bool {
        method == self.verb.as_str() || method == "HEAD" && self.verb == Verb::Get && self.is_transfer
    }

    /// Whether it changes something.
    pub(crate) fn is_change(&self) -> bool {
        self.verb != Verb::Get
    }
}
