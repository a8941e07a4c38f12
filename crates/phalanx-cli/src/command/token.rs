//! `phalanx token`: creates tokens for the HTTP API, and lists and revokes tokens and invitations.

use clap::{Args, Subcommand};
use phalanx::{NodeId, OperatorRole};
use phalanx_operator::api::Text;
use phalanx_operator::api::access::{
    CreateToken, CredentialView, GetIdentity, ListTokens, RevokeToken, create_own_token, permissions,
};
use phalanx_operator::forms::TimeSpan;

use crate::exit::Failure;
use crate::output::{FormatArguments, Table, print_table, print_unescaped};
use crate::target::Target;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create and print a token for the HTTP API of the control nodes
    Create(Create),
    /// List tokens and invitations, without their secrets
    Ls(List),
    /// Revoke one token or invitation
    Revoke(Revoke),
}

#[derive(Debug, Args)]
pub(crate) struct List {
    /// Also list those that are used, expired, revoked or locked out
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

#[derive(Debug, Args)]
#[command(after_help = "Revoking a used invitation also revokes the certificate that it was exchanged for. \
The workers that a join token has admitted stay; `phalanx revoke NAME --issued` revokes them too.")]
pub(crate) struct Revoke {
    /// ID of the token or invitation, from `phalanx token ls`
    id: String,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Anyone who has the token can act as that operator, so keep it secret. `phalanx token revoke ID` revokes \
one token, and `phalanx revoke NAME` all of an operator's.
Example: curl -H \"Authorization: Bearer $(phalanx token create dashboard --role read)\" \
http://127.0.0.1:7070/v1/nodes")]
pub(crate) struct Create {
    /// Name of the operator, as it will appear in the audit log [default: the logged-in operator]
    name: Option<NodeId>,
    /// Role of the token: read, logs, run or admin [default: your own permissions]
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
            Self::Ls(List { all, target, format }) => {
                format.print(&target.invoke(ListTokens { all }).await?, |all| print_table(&table(all)))
            }
            Self::Revoke(Revoke { id, target, format }) => {
                let revoked = target.invoke(RevokeToken { id }).await?;
                errln!("revoked {} {} of {}", revoked.kind, revoked.id, revoked.name);
                format.done(&revoked)
            }
        }
    }
}

fn table(credentials: &[CredentialView]) -> Table {
    let mut table = Table::new(&["ID", "TYPE", "NAME", "ROLE", "ISSUER", "EXPIRES", "STATE"]);
    for CredentialView { id, kind, name, may, issuer, until, state, uses_left, .. } in
        credentials.iter().cloned()
    {
        let state = match uses_left {
            Some(left) if state == "valid" => format!("valid ({left} left)"),
            _ => state,
        };
        table.row([id, kind, name, may.unwrap_or_else(|| "worker".to_owned()), issuer, until, state]);
    }
    table.key_columns(&["ID", "NAME", "STATE", "TYPE"])
}

impl Create {
    async fn run(self) -> Result<(), Failure> {
        let Self { name, role, classes, within, target, format } = self;
        let permissions = role.map(|role| permissions(role, &classes)).transpose()?;
        let cx = target.context().await?;

        // Anyone may create a token for their own login. Only an admin may exceed their permissions, or name another.
        let own = if name.is_some() { cx.invoke(GetIdentity {}).await.ok() } else { None };
        let is_own =
            |name: &NodeId| own.as_ref().is_some_and(|me| me.name == name.as_str() && me.may != "admin");
        let name = name.filter(|name| !is_own(name));

        let created = match (name, role) {
            (None, _) => create_own_token(&cx, permissions, *within).await?,
            (Some(name), Some(role)) => {
                let within = Some(Text(within));
                cx.invoke(CreateToken { name: Text(name), role: Text(role), classes, within }).await?
            }
            (Some(name), None) => {
                return Err(Failure::usage(format!(
                    "a token for {name} needs a role: specify --role read, logs, run or admin"
                )));
            }
        };
        format.print(&created, |created| print_unescaped(&format!("{}\n", created.token)))
    }
}
