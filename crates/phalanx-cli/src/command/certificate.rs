//! `phalanx login`, `logout`, `whoami`, `certificates`, `renew` and `revoke`: manage logins and certificates.

use std::io::{self, IsTerminal};

use clap::Args;
use phalanx::{Address, CertificateKind, Login as SavedLogin, NodeId, OperatorRole, Role};
use phalanx_operator::api::Text;
use phalanx_operator::api::access::{
    self, ActiveWork, CertificateView, CredentialName, GetIdentity, RevokeAccess, SetRenewal,
    role_and_classes,
};
use phalanx_operator::forms::time;
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::local_path::LocalPath;
use crate::login::{Logins, connect, read_text};
use crate::output::{Format, FormatArguments, Table, print, print_table};
use crate::target::Target;

/// An argument that is not a readable file is treated as the text of an invitation only if it is longer than this.
const FILE_NAME_BYTES_MAX: usize = 128;

#[derive(Debug, Args)]
#[command(after_help = "\
Later commands use the login if neither --socket nor a secret is given and no agent is running on this \
machine.
Example: phalanx login invitation")]
pub(crate) struct Login {
    /// Invitation or its file, or - to read from standard input
    #[arg(required_unless_present = "trust_workers")]
    file: Option<LocalPath>,
    /// Let Python read results of any type, which lets workers run code here. Without FILE, change this setting of your
    /// login
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    trust_workers: Option<bool>,
    /// Address of a control node [default: the addresses in the invitation]
    #[arg(long, value_name = "HOST:PORT", requires = "file")]
    address: Vec<Address>,
    /// Name by which --cluster selects this login [default: the cluster's]
    #[arg(long = "as", value_name = "NAME")]
    alias: Option<NodeId>,
    #[command(flatten)]
    format: FormatArguments,
}

impl Login {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let Some(file) = &self.file else { return self.change_trust() };
        let (from, text) = match (read_text(file), file.to_str()) {
            (Ok(text), _) => (file.display().to_string(), text),
            // The argument is the invitation itself. It is secret, so errors must not quote it.
            (Err(_), Some(text)) if text.starts_with("phalanx-") && text.len() > FILE_NAME_BYTES_MAX => {
                ("the argument".to_owned(), text.to_owned().into())
            }
            (Err(error), _) => return Err(Failure::usage(format!("{}: {error}", file.display()))),
        };
        let invitation: SavedLogin = text.parse().map_err(|error| {
            Failure::usage(format!("{from}: {error}; create an invitation with `phalanx invite operator`"))
        })?;
        if invitation.passport().role == Role::Worker {
            let message = "this invitation is for a worker: start its agent with --invitation-file";
            return Err(Failure::usage(format!("{from}: {message}")));
        }
        if invitation.passport().kind == CertificateKind::JoinToken {
            let message = "this is a join token for workers: use `phalanx init --join FILE`";
            return Err(Failure::usage(format!("{from}: {message}")));
        }
        if invitation.passport().kind != CertificateKind::Invitation {
            let message = "this is another machine's login, and its key must stay on that machine: ask for a new \
                 invitation";
            return Err(Failure::usage(format!("{from}: {message}")));
        }
        let invitation = match &self.address[..] {
            [] => invitation,
            given => invitation.reached_at(given.to_vec()),
        };
        Box::pin(self.enrol(invitation)).await
    }

    fn change_trust(&self) -> Result<(), Failure> {
        let (logins, trusts) = (Logins::for_current_user()?, self.trust_workers == Some(true));
        let selected = std::env::var("PHALANX_CLUSTER").ok();
        let name = self.alias.as_ref().map(NodeId::as_str).or(selected.as_deref());
        if name.is_none() && logins.clusters().len() > 1 {
            return Err(Failure::usage("you are logged in to several clusters: select one with --as NAME"));
        }
        let missing = || Failure::new(Exit::NotFound, "there is no such login: add an invitation file");
        let login = logins.find(name)?.ok_or_else(missing)?;
        logins.set_trust(&login, trusts)?;
        errln!("the workers of {} are {}trusted", login.cluster(), if trusts { "" } else { "not " });
        self.format.done(&json!({"cluster": login.cluster(), "trust_workers": trusts}))
    }

    async fn enrol(&self, invitation: SavedLogin) -> Result<(), Failure> {
        if self.alias.as_ref().is_some_and(|alias| alias.as_str().starts_with('.')) {
            return Err(Failure::usage("--as: the name must not start with a dot"));
        }
        let name = self.alias.as_ref().map_or(invitation.cluster(), NodeId::as_str);
        let logins = Logins::for_current_user()?;
        Box::pin(logins.check_replacement(name, &invitation)).await?;
        let was_trusted = logins.passes_trust_to(name, &invitation);
        let prepared = logins.prepare(name)?;
        let mut client = connect(&invitation, &[]).await?;
        let login = client.enrol(&invitation).await?;
        let path = prepared.save(&login)?;
        // Connect once with the new login, to store the cluster's history anchor and its addresses. If this connection
        // fails, the next command stores them.
        drop(connect(&login, &[]).await);
        let certificate = login.passport();
        let until = time(certificate.until_unix_ms);
        let (may, classes) = role_and_classes(certificate.rights.as_ref());
        errln!(
            "logged in to {} as {} with role {}, valid until {until}; saved to {}",
            login.cluster(),
            certificate.name,
            role_text(may.as_deref().unwrap_or_default(), classes.as_deref()),
            path.display()
        );
        let runs_python = classes.as_ref().is_none_or(|classes| classes.iter().any(|it| it == "python"))
            && certificate.rights.as_ref().is_none_or(|rights| rights.right() >= OperatorRole::Run);
        let is_offered = runs_python && self.format.output == Format::Table;
        let trusts = self.trust_workers.unwrap_or_else(|| was_trusted || (is_offered && offer_trust()));
        logins.set_trust(&login, trusts)?;
        let view = json!({
            "trust_workers": trusts,
            "cluster": login.cluster(),
            "name": certificate.name.as_str(),
            "may": may,
            "classes": classes,
            "until": until,
            "file": path.display().to_string(),
        });
        self.format.done(&view)
    }
}

/// Asks whether to trust the workers. Without a terminal, the answer is no.
fn offer_trust() -> bool {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return false;
    }
    errln!(
        "Python reads results such as fitted models only from trusted workers, which can then run code here."
    );
    errln!("Trust this cluster's workers? `phalanx login --trust-workers` does so later. [y/N]");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).is_ok() && matches!(&*answer.trim().to_lowercase(), "y" | "yes")
}

fn role_text(role: &str, classes: Option<&[String]>) -> String {
    classes.map_or_else(|| role.to_owned(), |classes| format!("{role} (classes: {})", classes.join(", ")))
}

#[derive(Debug, Args)]
#[command(after_help = "A copy of the login stays valid until it expires or an admin runs `phalanx revoke`.")]
pub(crate) struct Logout {
    /// Name of the cluster [default: that of your only login]
    #[arg(long, value_name = "NAME", env = "PHALANX_CLUSTER", hide_env_values = true)]
    cluster: Option<String>,
    #[command(flatten)]
    format: FormatArguments,
}

impl Logout {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let cluster = Logins::for_current_user()?.remove(self.cluster.as_deref())?;
        errln!("logged out of {cluster}");
        self.format.done(&json!({"cluster": cluster}))
    }
}

#[derive(Debug, Args)]
pub(crate) struct Whoami {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Whoami {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        self.format.print(&self.target.invoke(GetIdentity {}).await?, |me| {
            let until = me.until.as_ref().map(|until| format!(", valid until {until}")).unwrap_or_default();
            let renewal = if me.renews { ", and renewed whenever it is used" } else { "" };
            let user = me.user.as_ref().map(|user| format!(" (user {user})")).unwrap_or_default();
            print(&format!(
                "{}{user} with role {}{until}{renewal}\n",
                me.name,
                role_text(&me.may, me.classes.as_deref())
            ))
        })
    }
}

#[derive(Debug, Args)]
pub(crate) struct ListCertificates {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl ListCertificates {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let certificates = self.target.invoke(access::ListCertificates {}).await?;
        self.format.print(&certificates, |certificates| print_table(&table(certificates)))
    }
}

#[derive(Debug, Args)]
#[command(after_help = "\
A new login renews itself unless its invitation had --lifetime. A login from version 0.1.14 or earlier does so only \
after this command.
Example: phalanx renew archivist")]
pub(crate) struct Renew {
    /// Name of the login
    name: NodeId,
    /// Never renew the login, so that it expires with its current certificate
    #[arg(long)]
    never: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Renew {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let login = self.target.invoke(SetRenewal { name: Text(self.name), never: self.never }).await?;
        let outcome = if login.renews {
            "renews itself whenever it is used"
        } else {
            "does not renew itself, and expires with its current certificate"
        };
        errln!("the login {} {outcome}", login.name);
        self.format.done(&login)
    }
}

#[derive(Debug, Args)]
#[command(
    after_help = "All control nodes close the connections of this operator or worker within seconds. Use \
         `phalanx invite` to admit the same name again."
)]
pub(crate) struct Revoke {
    /// Name of the operator or worker, or of a user to revoke all of its logins
    name: NodeId,
    /// Also revoke what this operator has issued to others, and what those have issued in turn
    #[arg(long)]
    issued: bool,
    /// Revoke the name even if the cluster has no record of it, as for a worker that uses the shared worker key
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Revoke {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let Self { name, issued, force, target, format } = self;
        let revoked = target.invoke(RevokeAccess { name: Text(name), issued, force }).await?;
        let name = &revoked.name;
        errln!("revoked {name}");
        revoked.credentials.iter().for_each(|credential| errln!("  {}", describe(credential)));
        if !revoked.remaining.is_empty() {
            errln!("these remain valid; to revoke them too, run `phalanx revoke {name} --issued`");
            revoked.remaining.iter().for_each(|credential| errln!("  {}", describe(credential)));
        }
        if !revoked.work.is_empty() {
            errln!("this work is still active; to end it, run:");
        }
        for ActiveWork { kind, name, owner } in &revoked.work {
            let verb = match kind.as_str() {
                "batch" => "cancel",
                "schedule" => "pause",
                _ => "stop",
            };
            errln!("  phalanx {kind} {verb} {name}  # owned by {owner}");
        }
        format.done(&revoked)
    }
}

fn describe(CredentialName { kind, name, id, issuer }: &CredentialName) -> String {
    let id = id.as_ref().map(|id| format!(" {id}")).unwrap_or_default();
    let issuer = issuer.as_ref().map(|issuer| format!(", issued by {issuer}")).unwrap_or_default();
    format!("{kind}{id} of {name}{issuer}")
}

fn table(certificates: &[CertificateView]) -> Table {
    let mut table = Table::new(&["NAME", "TYPE", "ROLE", "CLASSES", "EXPIRES", "STATE", "USER", "RENEWS"]);
    for CertificateView { name, user, role, may, classes, until, state, renews, .. } in
        certificates.iter().cloned()
    {
        let classes = classes.unwrap_or_default().join(",");
        table.row([
            name,
            role.unwrap_or_default(),
            may.unwrap_or_default(),
            classes,
            until.unwrap_or_default(),
            state,
            user.unwrap_or_default(),
            if renews { "yes".to_owned() } else { String::new() },
        ]);
    }
    table.without_empty("USER").without_empty("RENEWS").key_columns(&["NAME", "STATE", "TYPE", "ROLE"])
}
