//! `phalanx token create`: creates a token for the HTTP API.

use clap::{Args, Subcommand};
use phalanx::{NodeId, OperatorRole, Permissions};
use phalanx_operator::forms::TimeSpan;
use phalanx_operator::{AskError, FailureKind};
use serde_json::json;

use crate::exit::Failure;
use crate::output::{Format, FormatArguments, json as forms, print_json, print_unescaped};
use crate::target::Target;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create and print a token for the HTTP API of the control nodes
    Create(Create),
}

#[derive(Debug, Args)]
#[command(after_help = "\
Anyone who has the token can act as that operator, so keep it secret. `phalanx revoke NAME` revokes all of \
an operator's tokens.
Example: curl -H \"Authorization: Bearer $(phalanx token create dashboard --role read)\" \
http://127.0.0.1:7070/v1/nodes")]
pub(crate) struct Create {
    /// Name of the operator, as it will appear in the audit log [default: the logged-in operator]
    name: Option<NodeId>,
    /// Role of the token: read, run or admin [default: your own permissions]
    #[arg(long = "role", alias = "may", value_name = "ROLE")]
    may: Option<OperatorRole>,
    /// Only allow running these job classes [default: all]
    #[arg(long, value_name = "CLASS", value_delimiter = ',', requires = "may")]
    classes: Vec<String>,
    /// Time until the token expires, at most 30d
    #[arg(long, value_name = "DURATION", default_value = "12h")]
    within: TimeSpan,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Command {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Create(create) => create.run().await,
        }
    }
}

/// Converts a request's error, with a clearer message if the node is too old to support tokens.
fn explain_unsupported(error: AskError) -> Failure {
    match error {
        AskError::Failed(refusal) if refusal.kind == FailureKind::NotUnderstood => Failure::failed(
            "this control node runs an older version that does not support tokens: connect to an \
             upgraded one",
        ),
        error => error.into(),
    }
}

impl Create {
    async fn run(self) -> Result<(), Failure> {
        let permissions = match (self.may, &self.classes[..]) {
            (None, _) => None,
            (Some(may), []) => Some(Permissions::new(may)),
            (Some(may), classes) => Some(Permissions::for_classes(may, classes).map_err(Failure::usage)?),
        };
        let mut client = self.target.connect().await?;
        let created = match (self.name, permissions) {
            (None, permissions) => client.make_token(permissions, *self.within).await,
            (Some(name), Some(permissions)) => client.make_token_of(name, permissions, *self.within).await,
            (Some(name), None) => {
                return Err(Failure::usage(format!(
                    "a token for {name} needs a role: specify --role read, run or admin"
                )));
            }
        };
        let (text, token) = created.map_err(explain_unsupported)?;
        let view = json!({
            "token": text,
            "name": token.name.as_str(),
            "may": token.rights.right().as_str(),
            "classes": token.rights.classes(),
            "until": forms::time(token.until_unix_ms),
        });
        match self.format.output {
            Format::Json => print_json(&view),
            Format::Table => print_unescaped(&format!("{text}\n")),
        }
    }
}
