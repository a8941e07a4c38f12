//! Applies a schedule: submits its batch or pipeline as a template, which each tick copies.

use phalanx::{BatchErrorKind, SystemWallClock, WallClock};
use phalanx_batch::internal::{TICK_VARIABLE, Timetable};
use phalanx_commands::form::BatchForm;
use phalanx_commands::staging::definition::{Definition, LocalAccess};
use phalanx_commands::staging::schedule::Template;
use phalanx_operator::api::schedules::ScheduleView;
use phalanx_operator::forms::{ApiError, time};
use serde_json::json;

use super::connection::Connection;
use super::dry_run;
use super::login_node::use_login_context;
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
) -> Result<(), Failure> {
    let out = definition.out();
    let Template { schedule, id, name: template, mut parts } =
        Template::prepare(definition, Some(LocalAccess::new(out.as_deref()))).await?;
    let name = schedule.name.clone();
    let timetable = schedule.check()?;
    check_zone(definition, &schedule.every, &timetable)?;

    let saves_in_place = definition.form.local.in_place;
    let has_local_files = parts.iter().any(|part| part.is_local || !part.uploads.is_empty());
    let is_listed = parts.iter().any(|part| part.spec.listed_directory().is_some());
    if definition.form.dry_run {
        print_ticks(&timetable, format.output)?;
        return dry_run::run(target, definition, None, parts, format.output).await;
    }

    let connection = Connection::open(target).await?;
    use_login_context(target, &connection, &mut parts).await?;
    submit(&connection, (id, &template), (parts, None), format.output, &mut Interrupts::listen()?).await?;
    let previous = connection.batches.schedules().describe(&name).await.map(|status| status.schedule);
    let status = match connection.batches.schedules().adopt(schedule, id).await {
        Ok(status) => status,
        Err(error) if error.kind() == BatchErrorKind::Unavailable => {
            let hint =
                format!("the schedule may have been applied: check with `phalanx schedule describe {name}`");
            return Err(Failure::from(ApiError::from(error)).with_hint(&hint));
        }
        Err(error) => return Err(error.into()),
    };

    if let Ok(previous) = previous {
        let timetable = format!("{} ({})", previous.every, previous.time_zone);
        errln!(
            "phalanx: replaced the existing schedule {name}, which had every = {}",
            escape::line(&timetable)
        );
    }
    if is_listed {
        let captured = if has_local_files { "; uploads and other items were captured now" } else { "" };
        errln!("phalanx: each run lists its input directories again{captured}");
    } else if has_local_files && saves_in_place {
        errln!(
            "phalanx: the list of items and any uploads were captured now, so no run sees new files; apply the \
             schedule again to update them"
        );
    } else if has_local_files {
        errln!(
            "phalanx: the local files were captured now, and every run uses these copies; apply the schedule \
             again to update them"
        );
    }
    if out.is_some() && !saves_in_place {
        errln!("phalanx: a schedule ignores `out`; download the files of a run with `phalanx batch get`");
    }
    if !saves_in_place && definition.form.out.is_none() {
        errln!(
            "phalanx: only the latest {} successful runs keep their results; raise --keep, or save them with --in-place \
             or --out s3://…",
            status.schedule.keep
        );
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
