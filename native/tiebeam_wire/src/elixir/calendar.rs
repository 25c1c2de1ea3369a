//! Dates and times of `Calendar.ISO`. They display in ISO 8601.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{InvalidValue, fields};

/// Elixir's `Date`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "fields::Date", into = "fields::Date")]
pub struct Date {
    year: i32,
    month: u8,
    day: u8,
}

impl Date {
    /// Creates a date. Fails if the day does not exist, or the year is outside -9999 to 9999.
    pub fn new(year: i32, month: u8, day: u8) -> Result<Self, InvalidValue> {
        let is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
        let days = match month {
            1 | 3 | 5 | 7 | 8 | 10 | 12 => 31,
            4 | 6 | 9 | 11 => 30,
            2 => 28 + u8::from(is_leap),
            _ => 0,
        };
        let date = Self { year, month, day };
        if (-9999..=9999).contains(&year) && (1..=days).contains(&day) {
            Ok(date)
        } else {
            Err(InvalidValue(format!("invalid date {date}")))
        }
    }

    /// The year.
    pub fn year(&self) -> i32 {
        self.year
    }

    /// The month, from 1.
    pub fn month(&self) -> u8 {
        self.month
    }

    /// The day of the month, from 1.
    pub fn day(&self) -> u8 {
        self.day
    }
}

impl fmt::Display for Date {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.year < 0 { "-" } else { "" };
        let year = self.year.unsigned_abs();
        write!(f, "{sign}{year:04}-{:02}-{:02}", self.month, self.day)
    }
}

/// Elixir's `Time`. As with Elixir's `==`, times of different precision are not equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "fields::Time", into = "fields::Time")]
pub struct Time {
    hour: u8,
    minute: u8,
    second: u8,
    microsecond: u32,
    precision: u8,
}

impl Time {
    /// Creates a time in whole seconds. Fails if a part is out of range.
    pub fn new(hour: u8, minute: u8, second: u8) -> Result<Self, InvalidValue> {
        let time = Self {
            hour,
            minute,
            second,
            microsecond: 0,
            precision: 0,
        };
        if hour < 24 && minute < 60 && second < 60 {
            Ok(time)
        } else {
            Err(InvalidValue(format!("invalid time {time}")))
        }
    }

    /// Sets the fraction of the second, and how many of its six digits are significant.
    pub fn with_microsecond(self, microsecond: u32, precision: u8) -> Result<Self, InvalidValue> {
        if microsecond > 999_999 || precision > 6 {
            return Err(InvalidValue(format!(
                "invalid microsecond {{{microsecond}, {precision}}}"
            )));
        }
        Ok(Self {
            microsecond,
            precision,
            ..self
        })
    }

    /// The hour, 0 to 23.
    pub fn hour(&self) -> u8 {
        self.hour
    }

    /// The minute, 0 to 59.
    pub fn minute(&self) -> u8 {
        self.minute
    }

    /// The second, 0 to 59.
    pub fn second(&self) -> u8 {
        self.second
    }

    /// The fraction of the second, in microseconds.
    pub fn microsecond(&self) -> u32 {
        self.microsecond
    }

    /// The number of significant digits in the fraction, 0 to 6.
    pub fn precision(&self) -> u8 {
        self.precision
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:02}:{:02}:{:02}", self.hour, self.minute, self.second)?;
        if self.precision > 0 {
            let digits = format!("{:06}", self.microsecond);
            write!(f, ".{}", &digits[..self.precision.into()])?;
        }
        Ok(())
    }
}

/// Elixir's `NaiveDateTime`: a date and a time without a time zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "fields::NaiveDateTime", into = "fields::NaiveDateTime")]
pub struct NaiveDateTime {
    date: Date,
    time: Time,
}

impl NaiveDateTime {
    /// Combines a date and a time.
    pub fn new(date: Date, time: Time) -> Self {
        Self { date, time }
    }

    /// The date.
    pub fn date(&self) -> Date {
        self.date
    }

    /// The time.
    pub fn time(&self) -> Time {
        self.time
    }
}

impl fmt::Display for NaiveDateTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}T{}", self.date, self.time)
    }
}

/// Elixir's `DateTime`: a wall-clock time in a time zone.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "fields::DateTime", into = "fields::DateTime")]
pub struct DateTime {
    pub(super) local: NaiveDateTime,
    pub(super) time_zone: String,
    pub(super) zone_abbr: String,
    pub(super) utc_offset: i32,
    pub(super) std_offset: i32,
}

impl DateTime {
    /// Creates a time in `Etc/UTC`.
    pub fn utc(local: NaiveDateTime) -> Self {
        Self {
            local,
            time_zone: "Etc/UTC".into(),
            zone_abbr: "UTC".into(),
            utc_offset: 0,
            std_offset: 0,
        }
    }

    /// The wall-clock time in the time zone.
    pub fn local(&self) -> NaiveDateTime {
        self.local
    }

    /// The name of the time zone, such as `Europe/Berlin`.
    pub fn time_zone(&self) -> &str {
        &self.time_zone
    }

    /// The abbreviation of the time zone, such as `CEST`.
    pub fn zone_abbr(&self) -> &str {
        &self.zone_abbr
    }

    /// The offset from UTC in seconds, including daylight saving time.
    pub fn offset(&self) -> i32 {
        self.utc_offset.saturating_add(self.std_offset)
    }

    pub(super) fn is_utc(&self) -> bool {
        self.offset() == 0 && self.time_zone == "Etc/UTC"
    }
}

impl fmt::Display for DateTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_utc() {
            return write!(f, "{}Z", self.local);
        }
        let sign = if self.offset() < 0 { '-' } else { '+' };
        let minutes = self.offset().unsigned_abs() / 60;
        write!(
            f,
            "{}{sign}{:02}:{:02}",
            self.local,
            minutes / 60,
            minutes % 60
        )
    }
}
