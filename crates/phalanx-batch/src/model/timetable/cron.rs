//! Cron expressions, and the local times that they match. A local time is a number of seconds since 1970.

use jiff_core::civil::{Date, UnixEpochDay};

pub(super) const DAY: i64 = 86_400;

/// The longest search. A date falls on each day of the week within 40 years.
const SEARCH_DAYS: i64 = 41 * 366;

const MACROS: [(&str, &str); 7] = [
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
    ("@monthly", "0 0 1 * *"),
    ("@weekly", "0 0 * * 0"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@hourly", "0 * * * *"),
];

struct Field {
    name: &'static str,
    min: u8,
    max: u8,
    /// The names of the values from `min` on, separated by spaces.
    names: &'static str,
}

const MINUTE: Field = Field { name: "minute", min: 0, max: 59, names: "" };
const HOUR: Field = Field { name: "hour", min: 0, max: 23, names: "" };
const MONTH_DAY: Field = Field { name: "day of the month", min: 1, max: 31, names: "" };
const MONTH: Field = Field {
    name: "month",
    min: 1,
    max: 12,
    names: "january february march april may june july august september october november december",
};
const WEEKDAY: Field = Field {
    name: "day of the week",
    min: 0,
    max: 7,
    names: "sunday monday tuesday wednesday thursday friday saturday",
};

impl Field {
    fn value(&self, text: &str) -> Result<u8, String> {
        let Self { name, min, max, names } = *self;
        let named = (min..).zip(names.split(' ')).find(|(_, name)| text.len() >= 3 && name.starts_with(text));
        let value = named.map(|(value, _)| value).or_else(|| text.parse().ok());
        value.filter(|value| (min..=max).contains(value)).ok_or_else(|| {
            let or_name = names.get(..3).map(|first| format!(", or a name such as {first}"));
            format!("{text:?} is not a valid {name}; use {min} to {max}{}", or_name.unwrap_or_default())
        })
    }

    /// Parses one element of a list, and returns a bit for each of its values.
    fn range(&self, text: &str) -> Result<u64, String> {
        let (range, step) = text.split_once('/').map_or((text, None), |(range, step)| (range, Some(step)));
        // Sunday is both 0 and 7, so a week has one value less than its range.
        let period = if self.max == 7 { 7 } else { self.max - self.min + 1 };
        let last = self.min + period - 1;
        let (first, last) = match range.split_once('-') {
            Some((first, last)) => (self.value(first)?, self.value(last)?),
            None if matches!(range, "*" | "?") => (self.min, last),
            None => self.value(range).map(|first| (first, if step.is_some() { last } else { first }))?,
        };
        let step = step.map_or(Some(1), |step| step.parse().ok()).filter(|step| (1..=period).contains(step));
        let step = step.ok_or_else(|| {
            let name = self.name;
            format!("the step in the {name} {text:?} must be 1 to {period}; or use an interval, such as 90m")
        })?;
        let values = (first..=if last < first { last + period } else { last }).step_by(step.into());
        Ok(values.fold(0, |bits, value| bits | 1 << (self.min + (value - self.min) % period)))
    }

    fn list(&self, text: &str) -> Result<u64, String> {
        text.split(',').try_fold(0, |bits, element| Ok(bits | self.range(element)?))
    }
}

/// A parsed expression. Each field has a bit for each value that it matches.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Cron {
    minutes: u64,
    hours: u64,
    /// Bit 0 stands for the last day of the month.
    days: u64,
    months: u64,
    /// The days of the week that match in every week, in the first to the fifth, and in the last of a month.
    weekdays: [u64; 7],
    /// Whether both day fields are restricted, so that one of them suffices.
    is_either_day: bool,
}

impl Cron {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let text = text.to_ascii_lowercase();
        let text = MACROS.iter().find(|(name, _)| *name == text).map_or(&*text, |(_, fields)| fields);
        let fields: Vec<&str> = text.split_whitespace().collect();
        let [minutes, hours, days, months, weekdays] = fields[..] else {
            return Err(match fields.len() {
                _ if text.starts_with('@') => {
                    "use @hourly, @daily, @weekly, @monthly, @yearly, or @every with an interval".to_owned()
                }
                _ if text.contains("tz=") => "set the time zone with `tz` instead".to_owned(),
                count => format!(
                    "a cron expression has 5 fields (minute, hour, day of the month, month, day of the \
                     week), and this one has {count}; for seconds, use an interval such as 30s"
                ),
            });
        };
        let mut cron = Self {
            minutes: MINUTE.list(minutes)?,
            hours: HOUR.list(hours)?,
            months: MONTH.list(months)?,
            is_either_day: !days.starts_with(['*', '?']) && !weekdays.starts_with(['*', '?']),
            ..Self::default()
        };
        for element in days.split(',') {
            cron.days |= if element == "l" { 1 } else { MONTH_DAY.range(element)? };
        }
        for element in weekdays.split(',') {
            let (weekday, week) = match (element.split_once('#'), element.strip_suffix('l')) {
                (Some((weekday, week)), _) => match week.parse() {
                    Ok(week @ 1..=5) => (weekday, week),
                    _ => return Err(format!("the week after the # in {element:?} must be 1 to 5")),
                },
                (None, Some(weekday)) => (weekday, 6),
                (None, None) => (element, 0),
            };
            cron.weekdays[week] |= WEEKDAY.range(weekday)?;
        }
        match cron.after(0) {
            Some(_) => Ok(cron),
            None => Err("it never fires, because none of its months has such a day".to_owned()),
        }
    }

    /// Returns whether every hour of the day matches.
    pub(super) fn is_hourly(&self) -> bool {
        self.hours.count_ones() == 24
    }

    fn matches(&self, date: Date) -> bool {
        let (day, left) = (date.day(), date.days_in_month() - date.day());
        let is_day = self.days >> day & 1 == 1 || (left == 0 && self.days & 1 == 1);
        let weekdays = self.weekdays[0]
            | self.weekdays[usize::from(day.unsigned_abs()).div_ceil(7)]
            | if left < 7 { self.weekdays[6] } else { 0 };
        let is_weekday = weekdays >> date.weekday().to_sunday_zero_offset() & 1 == 1;
        self.months >> date.month() & 1 == 1
            && if self.is_either_day { is_day || is_weekday } else { is_day && is_weekday }
    }

    /// Returns the first matching time after `local`.
    pub(super) fn after(&self, local: i64) -> Option<i64> {
        let start = local.div_euclid(60) + 1;
        let (today, hour, minute) =
            (start.div_euclid(1_440), start.rem_euclid(1_440) / 60, start.rem_euclid(60));
        let time = |hour, minute| Some(hour * 3_600 + first_bit(self.minutes, minute)? * 60);
        let from_hour = |hour| time(first_bit(self.hours, hour)?, 0);
        let this_hour = time(hour, minute).filter(|_| self.hours >> hour & 1 == 1);
        (today..today + SEARCH_DAYS).find_map(|day| {
            date(day).filter(|date| self.matches(*date))?;
            let time = if day == today { this_hour.or_else(|| from_hour(hour + 1)) } else { from_hour(0) };
            Some(day * DAY + time?)
        })
    }

    /// Returns the number of matches after `local` on its day, and the last of them. `local` is a match.
    pub(super) fn rest_of_day(&self, local: i64) -> (u64, i64) {
        let (hour, minute) = (local.rem_euclid(DAY) / 3_600, local.rem_euclid(3_600) / 60);
        let count = (self.minutes >> (minute + 1)).count_ones()
            + (self.hours >> (hour + 1)).count_ones() * self.minutes.count_ones();
        let last = i64::from(self.hours.ilog2() * 3_600 + self.minutes.ilog2() * 60);
        (count.into(), local - local.rem_euclid(DAY) + last)
    }
}

fn first_bit(bits: u64, from: i64) -> Option<i64> {
    (bits >> from != 0).then(|| from + i64::from((bits >> from).trailing_zeros()))
}

/// Returns the date of a day since 1970, unless it is beyond the year 9999.
pub(super) fn date(day: i64) -> Option<Date> {
    Some(UnixEpochDay::new(day.try_into().ok()?).ok()?.to_date())
}
