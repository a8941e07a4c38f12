//! Applies a schedule: submits its batch or pipeline as a template, which each tick copies.

use phalanx::{BatchErrorKind, Entropy, SystemEntropy, SystemWallClock, WallClock};
use phalanx_batch::internal::{ReadsTick, TICK_VARIABLE, Timetable};
use phalanx_jobs::items::BatchId;
use phalanx_operator::api::batches::{BatchForm, FormError};
use phalanx_operator::api::schedules::ScheduleView;
use phalanx_operator::forms::{ApiError, time};
use phalanx_operator::staging::content::Discard;
use phalanx_operator::staging::definition::Definition;
use phalanx_operator::staging::part::Part;
use phalanx_operator::staging::submission::withdraw;
use serde_json::json;

use super::connection::Connection;
use super::dry_run;
use super::login_node::pin_directory;
use super::submit::submit;
use super::warnings::Warnings;
use crate::command::interrupts::Interrupts;
use crate::exit::Failure;
use crate::output::{Format, FormatArguments, escape, print, print_json_while_read, print_while_read};
use crate::target::Target;

/// The number of ticks that a dry run shows.
const TICKS_SHOWN: usize = 5;

/// Creates or updates the schedule that a definition describes. A dry run prints its ticks and commands instead.
pub(crate) async fn apply_schedule(
    definition: &Definition,
    target: &Target,
    format: FormatArguments,
    is_dry_run: bool,
) -> Result<(), Failure> {
    let missing = FormError::new("every", r#"missing: say when to run, as in every = "30 2 * * *""#);
    let schedule = definition.form.schedule().and_then(|schedule| schedule.ok_or(missing));
    let schedule = schedule.map_err(|error| definition.locate(&error))?;
    let (name, timetable) = (schedule.name.clone(), schedule.check().map_err(ApiError::from)?);
    check_zone(definition, &schedule.every, &timetable)?;
    let id = BatchId(SystemEntropy::new().bits64());
    let template = format!("template-{id}");
    let out = definition.form.local.out.as_ref().map(|out| definition.directory.join(out));
    let mut parts = definition.prepare(&template, id, out.as_deref(), &Discard).await?;
    check_cache(&definition.form, &parts)?;
    let has_local_files = parts.iter().any(|part| part.is_local || !part.uploads.is_empty());
    if is_dry_run {
        print_ticks(&timetable, format.output)?;
        return dry_run::run(target, parts, false, format.output).await;
    }
    let connection = Connection::open(target).await?;
    pin_directory(target, &connection, &mut parts).await?;
    submit(&connection, (id, &template), (parts, None), format.output, &mut Interrupts::listen()?).await?;
    let previous = connection.cx.batches().schedules().describe(&name).await.map(|status| status.schedule);
    let status = match connection.cx.batches().schedules().apply(schedule, id).await {
        Ok(status) => status,
        Err(error) if error.kind() == BatchErrorKind::Unavailable => {
            let hint =
                format!("the schedule may have been applied: check with `phalanx schedule describe {name}`");
            return Err(Failure::from(ApiError::from(error)).with_hint(&hint));
        }
        Err(error) => {
            withdraw(&connection.batches, id).await;
            return Err(ApiError::from(error).into());
        }
    };
    if let Ok(previous) = previous {
        let timetable = format!("{} ({})", previous.every, previous.time_zone);
        errln!(
            "phalanx: replaced the existing schedule {name}, which had every = {}",
            escape::line(&timetable)
        );
    }
    if has_local_files {
        errln!(
            "phalanx: the local files were captured now, and every run uses these copies; apply the schedule \
             again to update them"
        );
    }
    if out.is_some() {
        errln!("phalanx: a schedule ignores `out`; download the files of a run with `phalanx batch get`");
    }
    format.print(&ScheduleView::from(&status), |view| match status.next_ms.first() {
        Some(next) if view.state == "active" => {
            print(&format!("schedule {name} is active; its next run is at {}\n", timetable.format(*next)))
        }
        _ => print(&format!("schedule {name} is {}; see `phalanx schedule describe {name}`\n", view.state)),
    })
}

/// Gives a single run of a schedule's file the current time as its tick, in the steps that mention the variable.
pub(super) fn set_trial_tick(form: &mut BatchForm) {
    let timetable = form.schedule().ok().flatten().and_then(|schedule| schedule.check().ok());
    let Some(timetable) = timetable.filter(|_| !form.env.contains_key(TICK_VARIABLE)) else { return };
    let now = timetable.format(SystemWallClock.unix_ms());
    let set = |step: &mut BatchForm| {
        if step.command.iter().chain(&step.script).any(|text| text.contains(TICK_VARIABLE)) {
            step.env.entry(TICK_VARIABLE.to_owned()).or_insert_with(|| now.clone());
        }
    };
    form.steps.values_mut().for_each(set);
    set(form);
}

/// Warns of a cached batch or step whose inputs are the same at every tick, unless the step itself sets `cache`.
fn check_cache(form: &BatchForm, parts: &[Part]) -> Result<(), Failure> {
    for Part { spec, command, .. } in parts {
        let is_fed = spec.step.as_ref().is_some_and(|step| step.each.is_some());
        let can_change = is_fed || command.reads_inputs() || spec.has::<ReadsTick>();
        let text = match spec.step.as_ref().map(|step| &step.name) {
            _ if can_change || !spec.is_cached() => continue,
            Some(name) if form.steps.get(name).is_some_and(|step| step.cache.is_some()) => continue,
            Some(name) => format!(
                "step {name} is cached and its inputs never change, so it runs only at the first tick: set \
                 cache = false in the step, or cache = true if that is intended"
            ),
            None => "the inputs never change, so cached items run only at the first tick: remove --cache"
                .to_owned(),
        };
        Warnings { strict: form.strict }.input(&text).map_err(Failure::usage)?;
    }
    Ok(())
}

/// Warns if a schedule has no time zone, and would run at other times in that of this machine.
fn check_zone(definition: &Definition, every: &str, timetable: &Timetable) -> Result<(), Failure> {
    if let Some(zone) = local_zone().filter(|_| definition.form.tz.is_none())
        && Timetable::new(every, &zone).is_ok_and(|local| !has_same_ticks(&local, timetable))
    {
        let text =
            format!("the schedule uses UTC, but this machine uses {zone}: add --tz {zone} or --tz UTC");
        Warnings { strict: definition.form.strict }.input(&text).map_err(Failure::usage)?;
    }
    Ok(())
}

/// Returns the name of this machine's time zone.
fn local_zone() -> Option<String> {
    let linked = || Some(std::fs::read_link("/etc/localtime").ok()?.to_str()?.to_owned());
    let variable = std::env::var("TZ").ok().filter(|name| !name.ends_with("/etc/localtime"));
    let name = variable.or_else(linked).or_else(|| std::fs::read_to_string("/etc/timezone").ok())?;
    name.trim().trim_start_matches(':').rsplit("zoneinfo/").next().map(str::to_owned)
}

/// Compares the ticks of the next year, or at least those of a week.
fn has_same_ticks(one: &Timetable, other: &Timetable) -> bool {
    let now = SystemWallClock.unix_ms();
    let pairs = one.ticks_after(now).zip(other.ticks_after(now)).take(7 * 24 * 60);
    pairs.take_while(|(tick, _)| *tick < now + 367 * 86_400_000).all(|(one, other)| one == other)
}

fn print_ticks(timetable: &Timetable, format: Format) -> Result<(), Failure> {
    let mut ticks = timetable.ticks_after(SystemWallClock.unix_ms()).take(TICKS_SHOWN);
    match format {
        Format::Json => print_json_while_read(&json!({"next": ticks.map(time).collect::<Vec<_>>()})),
        Format::Table => {
            ticks.try_for_each(|tick| print_while_read(&format!("# at {}\n", timetable.format(tick))))
        }
    }
}
