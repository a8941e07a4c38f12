//! The JSON view of a scheduling decision: the chosen worker, and why others were not chosen.

use phalanx_placement::{Explanation, Verdict};
use serde_json::{Value, json};

use super::wait_reason::Waits;

/// Returns a worker's rank in the decision, starting at 1 for the best, or `None` if it is not ranked.
pub fn place(explanation: &Explanation<'_>, node: &phalanx::NodeId) -> Option<usize> {
    let choice = explanation.decision.as_ref().ok()?;
    choice.ranked().iter().position(|ranked| ranked.node == *node).map(|place| place + 1)
}

/// Returns the workers' verdicts, with the eligible workers first and the best at the top.
pub fn ordered<'e, 'r>(explanation: &'e Explanation<'r>) -> Vec<&'e (phalanx::NodeId, Verdict<'r>)> {
    let mut verdicts: Vec<_> = explanation.verdicts.iter().collect();
    verdicts.sort_by(|one, other| {
        let key = |(node, verdict): &(phalanx::NodeId, Verdict<'r>)| match verdict {
            Verdict::Fits(score) => (place(explanation, node).unwrap_or(usize::MAX), -score.total()),
            Verdict::Refused(_) => (usize::MAX, f64::INFINITY),
        };
        let (one, other) = (key(one), key(other));
        one.0.cmp(&other.0).then(one.1.total_cmp(&other.1))
    });
    verdicts
}

/// Returns the JSON view of a scheduling decision, with the reasons why jobs are waiting.
pub fn explanation(explanation: &Explanation<'_>, waits: &Waits) -> Value {
    let verdicts = ordered(explanation).into_iter().map(|(node, verdict)| {
        let (score, reasons) = match verdict {
            Verdict::Fits(score) => (Some(score.total()), Vec::new()),
            Verdict::Refused(refusals) => (None, refusals.iter().map(ToString::to_string).collect()),
        };
        json!({
            "node": node.as_str(),
            "place": place(explanation, node),
            "score": score,
            "words": verdict.to_string(),
            "refusals": reasons,
        })
    });
    json!({
        "chosen": explanation.decision.as_ref().ok().map(|choice| choice.best().as_str()),
        "never": explanation.decision.as_ref().err().map(ToString::to_string),
        "workers": verdicts.collect::<Vec<_>>(),
        "waiting": waits.iter().map(|(job, why)| json!({"job": job.as_str(), "waits": why})).collect::<Vec<_>>(),
    })
}
