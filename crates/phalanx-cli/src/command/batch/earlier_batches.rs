//! Finds the work that an earlier run of a command or of a Python script has left in the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx::{BatchError, BatchErrorKind, BatchState};
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_batch::internal::{
    Activity, Amendment, CacheSalt, Change, Filter, Patch, Provenance, Refresh, ResultReader, Spec, Status,
    WorkIdentity,
};
use phalanx_commands::staging::definition::Definition;
use phalanx_commands::staging::part::Part;
use phalanx_jobs::items::BatchId;
use phalanx_operator::api::access::GetIdentity;
use serde::{Deserialize, Serialize};

use super::connection::Connection;

const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3_600);

/// Continues the caller's batch with this name and identity: retries its failures, and applies `patch` to its
/// remaining items. Returns `None` if the name is free.
pub(super) async fn attach(
    connection: &Connection,
    name: &str,
    identity: WorkIdentity,
    patch: Patch,
) -> Result<Option<Status>, BatchError> {
    let Some(status) = find_own(connection, name).await? else { return Ok(None) };
    if status.spec.fields.get().ok().flatten() == Some(identity) {
        return resume(connection, &status, patch).await.map(|()| Some(status));
    }

    let problem = format!(
        "has another function, input or environment; choose another name, or cancel it and run `phalanx \
             batch rm {name}`"
    );
    Err(name_conflict(name, &problem))
}

/// Prepares the repetition of a command whose batch has a name. Returns that batch if it still runs, and otherwise frees the name.
///
/// The finished batch is removed only if the cluster would accept the new `parts`.
pub(super) async fn take_over(
    connection: &Connection,
    name: &str,
    definition: &Definition,
    parts: &mut [Part],
) -> Result<Option<Status>, BatchError> {
    let Some(status) = find_repeated(connection, name, definition, parts).await? else { return Ok(None) };
    if !status.state.is_finished() {
        return Ok(Some(status));
    }

    for part in parts.iter() {
        connection.batches.check(renamed(&part.spec, &format!("check-{}", parts[0].id))).await?;
    }
    connection.batches.persistent().change(status.id, Change::Remove).await?;
    errln!("removed the earlier batch {name} and its stored results");
    Ok(None)
}

/// Gives the parts of a dry run another name, if the real command would take their own over.
pub(super) async fn avoid_repeated(
    connection: &Connection,
    name: &str,
    definition: &Definition,
    parts: &mut [Part],
) -> Result<(), BatchError> {
    if find_repeated(connection, name, definition, parts).await?.is_some() {
        let unused = format!("check-{}", parts[0].id);
        for part in parts {
            part.spec = renamed(&part.spec, &unused);
        }
    }
    Ok(())
}

/// Records their provenance in `parts`, and returns the batch that an earlier run of the same command has submitted. Fails if
/// that batch can be neither followed nor replaced.
async fn find_repeated(
    connection: &Connection,
    name: &str,
    definition: &Definition,
    parts: &mut [Part],
) -> Result<Option<Status>, BatchError> {
    let provenance = definition.provenance(parts).await?;
    parts[0].spec.fields.set(&provenance).map_err(|error| BatchError::new(BatchErrorKind::Invalid, error))?;

    let Some(status) = find_own(connection, name).await? else { return Ok(None) };
    let earlier = status.parts()[0].spec.fields.get::<Provenance>().ok().flatten();
    if earlier.is_none_or(|earlier| earlier.source != provenance.source) {
        // The cluster refuses the name, with advice.
        return Ok(None);
    }

    if !status.state.is_finished() {
        // The provenance covers neither the objects in a bucket nor the reason for a refresh.
        let may_differ = |part: &Part| part.spec.has::<Refresh>() || part.source.objects.is_some();
        if earlier == Some(provenance) && !parts.iter().any(may_differ) {
            return Ok(Some(status));
        }
        let problem = format!(
            "still runs, with a definition or inputs that may differ; wait for it, or stop it with `phalanx batch cancel \
             {name}`, and then repeat this command"
        );
        return Err(name_conflict(name, &problem));
    }

    // The command cannot recreate the items that were added to a queue.
    if definition.form.open {
        let problem = format!(
            "is a queue that has ended; run its unfinished items with `phalanx batch retry {name}`, or remove it with \
             `phalanx batch rm {name}`"
        );
        return Err(name_conflict(name, &problem));
    }

    Ok(Some(status))
}

/// Returns a spec whose batch or pipeline has another name.
fn renamed(spec: &Spec, name: &str) -> Spec {
    let mut spec = Spec { name: name.to_owned(), ..spec.clone() };
    if let Some(step) = &mut spec.step {
        name.clone_into(&mut step.pipeline);
        spec.name = format!("{name}:{}", step.name);
    }
    spec
}

/// Returns the submitted batch with this name, if there is one. Fails unless it is the caller's.
async fn find_own(connection: &Connection, name: &str) -> Result<Option<Status>, BatchError> {
    let status = match connection.batches.persistent().find(name).await {
        Ok(status) if status.state != BatchState::Submitting && status.spec.name == name => status,
        Err(error) if error.kind() != BatchErrorKind::NotFound => return Err(error),
        _ => return Ok(None),
    };

    let caller = connection.cx.after_failover().await.invoke(GetIdentity {}).await;
    let caller = caller.map_err(|error| BatchError::new(BatchErrorKind::Unavailable, error.message))?;
    // The owner's name is in parentheses if the caller has used the cluster's secret.
    let names = [format!("({})", caller.name), caller.user.unwrap_or_default(), caller.name];
    if !names.contains(&status.owner) {
        return Err(name_conflict(name, &format!("is owned by {}; choose another name", status.owner)));
    }
    Ok(Some(status))
}

fn name_conflict(name: &str, problem: &str) -> BatchError {
    BatchError::new(BatchErrorKind::Conflict, format!("a batch named {name} exists, and {problem}"))
}

async fn resume(connection: &Connection, status: &Status, mut patch: Patch) -> Result<(), BatchError> {
    // A limit that the script no longer has is raised to its maximum.
    patch.timeout = patch.timeout.or(status.spec.timeout.and(Some(TIMEOUT_MAX)));
    patch.max_running = patch.max_running.or(status.spec.max_running.and(Some(u32::MAX)));
    let (id, amendment) = (status.id, Amendment::new(status, patch, Some(Vec::new()))?);
    if status.state != BatchState::Succeeded
        && let Err(error) = connection.batches.persistent().amend(id, amendment).await
        && !connection.status(id, Duration::ZERO).await.is_ok_and(|it| it.state == BatchState::Succeeded)
    {
        return Err(error);
    }
    Ok(())
}

/// The unfinished items of another client's cached batch. An equal call waits for them, and then finds their results
/// in the cache. After any error, it runs instead.
#[derive(Serialize, Deserialize)]
pub(super) struct Unfinished {
    id: BatchId,
    name: String,
    cursor: u64,
    /// The index and the key of each item.
    items: Vec<(u64, String)>,
}

fn is_progressing(status: &Status) -> bool {
    let is_stalled = |it: &Activity| it.running.is_empty() && it.waiting.iter().any(|it| it.is_stalled);
    status.state == BatchState::Running && !status.activity.as_ref().is_some_and(is_stalled)
}

impl Unfinished {
    /// Returns the batches that share their results with the batch `id`, except for this client's `own`.
    pub(super) async fn find(connection: &Connection, id: BatchId, own: BTreeSet<BatchId>) -> Vec<Self> {
        let (mut leased, mut after, mut found) = (SortedMap::new(), String::new(), Vec::new());
        while let Ok(page) = connection.batches.list_after(after).await
            && let Some(last) = page.last()
        {
            after = last.spec.name.clone();
            leased.extend(page.into_iter().filter(|it| it.spec.lease.is_some()).map(|it| (it.id, it)));
        }
        let scope = |it: &Status| Some((it.owner.clone(), it.spec.fields.get::<CacheSalt>().ok()??));
        let Some(wanted) = leased.get(&id).and_then(scope) else { return found };
        for status in leased.into_values() {
            if !own.contains(&status.id) && scope(&status).as_ref() == Some(&wanted) {
                found.extend(Self::read(connection, status).await);
            }
        }
        found
    }

    async fn read(connection: &Connection, Status { id, spec, items: count, .. }: Status) -> Option<Self> {
        let all = (0..count).map(|index| (index, String::new())).collect();
        let mut this = Self { id, name: spec.name, cursor: 0, items: all }.update(connection).await?;
        let indexes = Vec::from_iter(this.items.iter().map(|(index, _)| *index));
        let stored = connection.batches.items(id, &indexes).await.ok()?;
        for ((_, key), item) in this.items.iter_mut().zip(stored) {
            *key = String::from_utf8_lossy(item.values.last()?).into_owned();
        }
        Some(this)
    }

    /// Removes the items that have finished. Returns `None` if none is worth waiting for.
    pub(super) async fn update(mut self, connection: &Connection) -> Option<Self> {
        connection.status(self.id, Duration::ZERO).await.ok().filter(is_progressing)?;

        let mut reader =
            ResultReader::new(&connection.batches.persistent(), self.id, Filter::Timings, self.cursor);
        while let Some(page) = reader.next().await.ok()? {
            let finished =
                SortedSet::from_iter(page.results.iter().filter(|it| it.is_final).map(|it| it.index));
            self.items.retain(|(index, _)| !finished.contains(index));
        }
        self.cursor = reader.cursor();
        (!self.items.is_empty()).then_some(self)
    }
}
