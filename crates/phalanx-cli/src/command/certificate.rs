//! `phalanx login`, `certificates` and `revoke`: log an operator in, and list and revoke certificates.

use std::path::PathBuf;

use clap::Args;
use phalanx::{Address, CertificateKind, Login as SavedLogin, NodeId, Permissions, Role};
use phalanx::{SystemWallClock, WallClock};
use phalanx_operator::{AskError, Client, FailureKind, OperatorPassport};
use serde_json::{Value, json};

use crate::exit::Failure;
use crate::login::{Logins, read_text};
use crate::output::{Format, FormatArguments, Table, json as forms, print_json, print_table};
use crate::target::Target;

/// Converts a request's error, with a clearer message if the node is too old to support certificates.
pub(super) fn explain_unsupported(error: AskError) -> Failure {
    match error {
        AskError::Failed(refusal) if refusal.kind == FailureKind::NotUnderstood => Failure::failed(
            "this control node runs version 0.1.5 or older, which does not support certificates: \
             connect to an upgraded one",
        ),
        error => error.into(),
    }
}

#[derive(Debug, Args)]
#[command(after_help = "\
Later commands use the login if neither --socket nor a secret is given and no agent is running on this \
machine.
To log out, delete the file whose path this command prints.
Example: phalanx login invitation")]
pub(crate) struct Login {
    /// Invitation file, or - to read from standard input
    file: PathBuf,
    /// Address of a control node [default: the addresses in the invitation]
    #[arg(long, value_name = "HOST:PORT")]
    address: Vec<Address>,
    #[command(flatten)]
    format: FormatArguments,
}

impl Login {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let from = self.file.display();
        let text = read_text(&self.file).map_err(|error| Failure::usage(format!("{from}: {error}")))?;
        let invitation: SavedLogin = text.parse().map_err(|error| {
            Failure::usage(format!("{from}: {error}; create an invitation with `phalanx invite operator`"))
        })?;
        if invitation.passport().role == Role::Worker {
            let message = "this invitation is for a worker: start its agent with --invitation-file";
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
        let prepared = Logins::for_current_user()?.prepare(invitation.cluster())?;
        let mut client = Client::connect_as(&invitation, &[]).await?;
        let login = client.enrol(&invitation).await?;
        let path = prepared.save(&login)?;
        let certificate = login.passport();
        let until = forms::time(certificate.until_unix_ms);
        let (may, classes) = role_and_classes(certificate.rights.as_ref());
        errln!(
            "logged in to {} as {} with role {}{}, valid until {until}; saved to {}",
            login.cluster(),
            certificate.name,
            may.unwrap_or_default(),
            classes
                .as_ref()
                .map_or_else(String::new, |classes| format!(" (classes: {})", classes.join(", "))),
            path.display()
        );
        let view = json!({
            "cluster": login.cluster(),
            "name": certificate.name.as_str(),
            "may": may,
            "classes": classes,
            "until": until,
            "file": path.display().to_string(),
        });
        forms::done(self.format.output, &view)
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
        let certificates = self.target.connect().await?.passports().await.map_err(explain_unsupported)?;
        let now = SystemWallClock.unix_ms();
        match self.format.output {
            Format::Json => {
                print_json(&certificates.iter().map(|certificate| to_json(certificate, now)).collect())
            }
            Format::Table => print_table(&table(&certificates, now)),
        }
    }
}

#[derive(Debug, Args)]
#[command(
    after_help = "All control nodes close the connections of this operator or worker within seconds. Use \
         `phalanx invite` to admit the same name again."
)]
pub(crate) struct Revoke {
    /// Name of the operator or worker
    name: NodeId,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Revoke {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        self.target.connect().await?.revoke(self.name.clone()).await.map_err(explain_unsupported)?;
        forms::done(self.format.output, &json!({"name": self.name.as_str(), "revoked": true}))
    }
}

/// Returns an operator's role and the job classes that it is limited to, for output.
pub(super) fn role_and_classes(
    permissions: Option<&Permissions>,
) -> (Option<&'static str>, Option<Vec<&str>>) {
    let classes =
        permissions.and_then(Permissions::classes).map(|all| all.iter().map(String::as_str).collect());
    (permissions.map(|permissions| permissions.right().as_str()), classes)
}

fn state(certificate: &OperatorPassport, now: u64) -> &'static str {
    match certificate {
        _ if certificate.is_revoked => "revoked",
        _ if certificate.until_unix_ms <= now => "ended",
        _ => "valid",
    }
}

/// Returns whether a certificate belongs to an operator or a worker. Returns `None` for a name that was
/// revoked without ever having had a certificate.
fn role(certificate: &OperatorPassport) -> Option<Role> {
    match certificate.rights {
        Some(_) => Some(Role::Operator),
        None => (certificate.until_unix_ms > 0).then_some(Role::Worker),
    }
}

fn to_json(certificate: &OperatorPassport, now: u64) -> Value {
    let ((may, classes), role) = (role_and_classes(certificate.rights.as_ref()), role(certificate));
    let time = |unix_ms| role.map(|_| forms::time(unix_ms));
    json!({
        "name": certificate.name.as_str(),
        "role": role.map(|role| role.to_string()),
        "may": may,
        "classes": classes,
        "issued": time(certificate.issued_unix_ms),
        "until": time(certificate.until_unix_ms),
        "state": state(certificate, now),
    })
}

fn table(certificates: &[OperatorPassport], now: u64) -> Table {
    let mut table = Table::new(&["NAME", "TYPE", "ROLE", "CLASSES", "EXPIRES", "STATE"]);
    for certificate in certificates {
        let ((may, classes), role) = (role_and_classes(certificate.rights.as_ref()), role(certificate));
        let classes = classes.map_or_else(String::new, |classes| classes.join(","));
        let until = role.map_or_else(String::new, |_| forms::time(certificate.until_unix_ms));
        table.row([
            certificate.name.to_string(),
            role.map_or_else(String::new, |role| role.to_string()),
            may.unwrap_or_default().to_owned(),
            classes,
            until,
            state(certificate, now).to_owned(),
        ]);
    }
    table.key_columns(&["NAME", "STATE", "TYPE", "ROLE"])
}
