//! Handlers that issue invitations and certificates, and list and revoke certificates.

use std::time::Duration;

use phalanx::{Control, Passport, SignedPassport};

use super::control_only;
use super::status::members;
use crate::page::{Page, next_page};
use crate::passports::{Invited, OperatorPassport, PassportsAsked, PassportsTold};
use crate::{Failure, FailureKind, Liveness, Operated};

/// The maximum number of control node addresses in an invitation.
const ADDRESSES_MAX: usize = 16;

impl Operated {
    /// Handles a certificate request. `presented` is the certificate or invitation that the caller
    /// authenticated with.
    pub(crate) async fn answer_about_passports(
        &self,
        asked: PassportsAsked,
        shown: Option<&Passport>,
    ) -> Result<PassportsTold, Failure> {
        let control = match self {
            Self::Control(control) => control,
            Self::Worker { worker, .. } => return Err(control_only(worker)),
        };
        let passports = control.passports();
        match asked {
            PassportsAsked::Invite { name, rights, key, life_ms } => {
                let signed = passports.invite(&name, rights, key, Duration::from_millis(life_ms));
                Ok(invited(control, &signed.map_err(|error| refused(&error))?))
            }
            PassportsAsked::InviteWorker { name, key, life_ms } => {
                let signed = passports.invite_worker(&name, key, Duration::from_millis(life_ms));
                Ok(invited(control, &signed.map_err(|error| refused(&error))?))
            }
            PassportsAsked::Enrol { key } => {
                let Some(invitation) = shown else {
                    return Err(refused(
                        "cannot issue a certificate: the caller did not present an invitation",
                    ));
                };
                let signed = passports.enrol(invitation, key).await.map_err(|error| refused(&error))?;
                Ok(PassportsTold::Enrolled(signed.as_bytes().to_vec()))
            }
            PassportsAsked::List { after } => {
                let all = passports.list().into_iter().map(OperatorPassport::from);
                let rest = all.filter(|passport| after.as_ref().is_none_or(|after| passport.name > *after));
                let Page { items: passports, more } = next_page(&mut rest.peekable());
                Ok(PassportsTold::List { passports, more })
            }
            PassportsAsked::Revoke(name) => {
                passports.revoke(&name).await.map_err(|error| refused(&error))?;
                Ok(PassportsTold::Done)
            }
        }
    }
}

fn invited(control: &Control, signed: &SignedPassport) -> PassportsTold {
    PassportsTold::Invited(Invited {
        signed: signed.as_bytes().to_vec(),
        cluster: control.cluster_name().to_owned(),
        control_public: control.passports().control_public(),
        addresses: addresses(control),
    })
}

fn refused(error: &(impl ToString + ?Sized)) -> Failure {
    Failure::new(FailureKind::Refused, error.to_string())
}

/// Returns the addresses of the live control nodes. Takes one address from each node in turn, so that the
/// truncated list covers as many nodes as possible.
fn addresses(control: &Control) -> Vec<phalanx::Address> {
    let members = members(control);
    let alive = || members.iter().filter(|member| member.liveness == Liveness::Alive);
    let longest = alive().map(|member| member.addresses.len()).max().unwrap_or_default();
    let in_turn = (0..longest).flat_map(|at| alive().filter_map(move |member| member.addresses.get(at)));
    in_turn.take(ADDRESSES_MAX).cloned().collect()
}
