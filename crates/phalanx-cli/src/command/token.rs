//! `phalanx token create`: creates a token for the HTTP API.

use clap::{Args, Subcommand};
use phalanx::{NodeId, OperatorRole};
use phalanx_operator::api::Text;
use phalanx_operator::api::access::{CreateToken, create_own_token, permissions};
use phalanx_operator::forms::TimeSpan;

use crate::exit::Failure;
use crate::output::{FormatArguments, print_unescaped};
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
    #[arg(long, alias = "may", value_name = "ROLE")]
    role: Option<OperatorRole>,
    /// Only allow running these job classes [default: all]
    #[arg(long, value_name = "CLASS", value_delimiter = ',', requires = "role")]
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

impl Create {
    async fn run(self) -> Result<(), Failure> {
        let Self { name, role, classes, within, target, format } = self;
        let permissions = role.map(|role| permissions(role, &classes)).transpose()?;
        let cx = target.context().await?;
        let created = match (name, role) {
            (None, _) => create_own_token(&cx, permissions, *within).await?,
            (Some(name), Some(role)) => {
                let within = Some(Text(within));
                cx.invoke(CreateToken { name: Text(name), role: Text(role), classes, within }).await?
            }
            (Some(name), None) => {
                return Err(Failure::usage(format!(
                    "a token for {name} needs a role: specify --role read, run or admin"
                )));
            }
        };
        format.print(&created, |created| print_unescaped(&format!("{}\n", created.token)))
    }
}
