//! `phalanx discover`: runs discovery strategies without starting a node, and shows the results.

use std::net::SocketAddr;
use std::sync::Arc;

use clap::Args;
use phalanx::{ClusterId, Credential, SystemEntropy};
use phalanx_base::TransportKind;
use phalanx_discovery::{
    Attempt, Candidate, Candidates, ClusterScope, Discover, DiscoverContext, Journal, StrategyAddress,
    SystemResolver,
};
use serde_json::{Value, json};

use crate::exit::{Exit, Failure};
use crate::output::{Format, FormatArguments, Table, print, print_json, terminal_width};
use crate::target::ClusterAccess;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Discovery addresses, as in the agent's `discover` setting
    #[arg(required = true, value_name = "ADDRESS")]
    addresses: Vec<StrategyAddress>,
    /// DNS server to query instead of the system's resolver
    #[arg(long, value_name = "IP:PORT")]
    dns: Option<SocketAddr>,
    #[command(flatten)]
    membership: ClusterAccess,
    #[command(flatten)]
    format: FormatArguments,
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let journal = Journal::default();
        let context = self.context()?.with_journal(journal.clone());
        let mut found = Candidates::default();
        let mut errors = Vec::new();
        for address in self.addresses {
            let strategy = address.strategy().map_err(Failure::usage)?;
            match strategy.find(&context).await {
                Ok(candidates) => found.extend(candidates),
                Err(error) => errors.push(error.to_string()),
            }
        }
        let found = Report { attempts: journal.attempts(), candidates: found };
        match self.format.output {
            Format::Json => print_json(&found.json())?,
            Format::Table => print(&found.text(terminal_width()))?,
        }
        if found.candidates.is_empty() {
            return Err(Failure::new(Exit::NotFound, found.failure_message(&errors)));
        }
        for error in &errors {
            errln!("phalanx: {error}");
        }
        Ok(())
    }

    /// Builds the context for the discovery strategies. It identifies a cluster only if both the cluster's
    /// name and its secret are given.
    fn context(&self) -> Result<DiscoverContext, Failure> {
        let resolver = self.dns.map_or_else(SystemResolver::new, SystemResolver::with_server);
        let context = DiscoverContext::new(Arc::new(resolver), Arc::new(SystemEntropy::new()));
        let Some(cluster) = &self.membership.cluster else { return Ok(context) };
        let Some(secrets) = self.membership.secrets()? else { return Ok(context) };
        let credential = Credential::from(secrets);
        let id = ClusterId::derive(cluster, &credential).map_err(Failure::usage)?.to_string();
        let seal = credential.seal(cluster).map_err(Failure::usage)?;
        Ok(context.with_cluster(ClusterScope { id, seal }))
    }
}

/// The queries that discovery made, and the addresses that it found.
struct Report {
    attempts: Vec<Attempt>,
    candidates: Candidates,
}

fn transport(candidate: &Candidate) -> TransportKind {
    candidate.address.transport().unwrap_or(TransportKind::Quic)
}

impl Report {
    fn json(&self) -> Value {
        let record = |attempt: &Attempt| {
            let (answers, error) = match &attempt.outcome {
                Ok(answers) => (answers.clone(), None),
                Err(error) => (Vec::new(), Some(error)),
            };
            json!({"kind": attempt.kind, "name": attempt.name, "answers": answers, "error": error})
        };
        let address = |candidate: &Candidate| {
            json!({
                "transport": transport(candidate).as_str(),
                "ip": candidate.socket.ip().to_string(),
                "port": candidate.socket.port(),
            })
        };
        json!({
            "records": self.attempts.iter().map(record).collect::<Vec<_>>(),
            "addresses": self.candidates.iter().map(address).collect::<Vec<_>>(),
        })
    }

    /// Returns the error message that explains why discovery found no address.
    fn failure_message(&self, errors: &[String]) -> String {
        let empty = self.attempts.iter().filter(|attempt| attempt.outcome.as_ref().is_ok_and(Vec::is_empty));
        let empty = empty.map(|attempt| format!("{} returned no results", attempt.name));
        let reasons: Vec<String> = errors.iter().cloned().chain(empty).collect();
        let colon = if reasons.is_empty() { "" } else { ": " };
        format!("discovery found no address{colon}{}", reasons.join("; "))
    }

    fn text(&self, width: Option<usize>) -> String {
        let mut records = Table::new(&["QUERY", "NAME", "ANSWER"]).reason_columns(&["ANSWER", "NAME"]);
        for attempt in &self.attempts {
            let row = |answer: String| [attempt.kind.to_owned(), attempt.name.clone(), answer];
            match &attempt.outcome {
                Ok(answers) if answers.is_empty() => records.row(row("no results".to_owned())),
                Ok(answers) => answers.iter().for_each(|answer| records.row(row(answer.clone()))),
                Err(error) => records.row(row(format!("failed: {error}"))),
            }
        }
        let mut addresses = Table::new(&["ORDER", "TRANSPORT", "ADDRESS"]).key_columns(&["ADDRESS"]);
        for (number, candidate) in self.candidates.iter().enumerate() {
            let transport = transport(candidate).as_str().to_owned();
            addresses.row([(number + 1).to_string(), transport, candidate.socket.to_string()]);
        }
        format!("{}\n{}", records.render_in(width, false), addresses.render_in(width, false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> Report {
        let attempt = |kind, name: &str, outcome: Result<&[&str], &str>| Attempt {
            kind,
            name: name.to_owned(),
            outcome: outcome
                .map(|answers| answers.iter().map(|answer| (*answer).to_owned()).collect())
                .map_err(str::to_owned),
        };
        let candidate = |text: &str, socket: &str| Candidate {
            address: text.parse().unwrap(),
            socket: socket.parse().unwrap(),
        };
        Report {
            attempts: vec![
                attempt("NAPTR", "media.example.", Err("no such name")),
                attempt(
                    "SRV",
                    "_phalanx._udp.media.example.",
                    Ok(&["0 5 7000 a.example.", "1 5 7000 b.example."]),
                ),
                attempt("AAAA", "a.example.", Ok(&[])),
            ],
            candidates: [
                candidate("a.example:7000", "10.0.0.1:7000"),
                candidate("b.example:7000;transport=tls", "[::1]:7000"),
            ]
            .into_iter()
            .collect(),
        }
    }

    #[test]
    fn json_output_is_stable() {
        insta::assert_snapshot!(format!("{:#}", report().json()));
    }

    #[test]
    fn text_lists_every_record_and_the_dial_order() {
        insta::assert_snapshot!(report().text(None));
        let shown = [40, 60, 80, 120].map(|width| report().text(Some(width)));
        insta::assert_snapshot!(shown.join("\n"));
    }
}
