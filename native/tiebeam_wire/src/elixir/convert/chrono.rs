//! Conversions to and from `chrono`.

use chrono::{Datelike, NaiveDate, NaiveTime, TimeDelta, TimeZone, Timelike, Utc};

use crate::elixir::{Date, DateTime, InvalidValue, NaiveDateTime, Time};

convert!(NaiveDate => Date);
convert!(NaiveTime => Time);
convert!(chrono::NaiveDateTime => NaiveDateTime);
convert!(chrono::DateTime<Utc> => DateTime);

impl From<Date> for NaiveDate {
    fn from(date: Date) -> Self {
        Self::from_ymd_opt(date.year(), date.month().into(), date.day().into())
            .expect("chrono's range includes every valid Date")
    }
}

impl TryFrom<NaiveDate> for Date {
    type Error = InvalidValue;

    fn try_from(date: NaiveDate) -> Result<Self, InvalidValue> {
        Self::new(date.year(), date.month() as u8, date.day() as u8)
    }
}

impl From<Time> for NaiveTime {
    fn from(time: Time) -> Self {
        let [hour, minute, second] = [time.hour(), time.minute(), time.second()].map(u32::from);
        Self::from_hms_micro_opt(hour, minute, second, time.microsecond())
            .expect("chrono's range includes every valid Time")
    }
}

/// Fails for a leap second.
impl TryFrom<NaiveTime> for Time {
    type Error = InvalidValue;

    fn try_from(time: NaiveTime) -> Result<Self, InvalidValue> {
        Self::new(time.hour() as u8, time.minute() as u8, time.second() as u8)?
            .with_microsecond(time.nanosecond() / 1000, 6)
    }
}

impl From<NaiveDateTime> for chrono::NaiveDateTime {
    fn from(value: NaiveDateTime) -> Self {
        Self::new(value.date().into(), value.time().into())
    }
}

impl TryFrom<chrono::NaiveDateTime> for NaiveDateTime {
    type Error = InvalidValue;

    fn try_from(value: chrono::NaiveDateTime) -> Result<Self, InvalidValue> {
        Ok(Self::new(
            value.date().try_into()?,
            value.time().try_into()?,
        ))
    }
}

impl From<DateTime> for chrono::DateTime<Utc> {
    fn from(value: DateTime) -> Self {
        let local = chrono::NaiveDateTime::from(value.local());
        (local - TimeDelta::seconds(value.offset().into())).and_utc()
    }
}

impl<Zone: TimeZone> TryFrom<chrono::DateTime<Zone>> for DateTime {
    type Error = InvalidValue;

    fn try_from(value: chrono::DateTime<Zone>) -> Result<Self, InvalidValue> {
        value.naive_utc().try_into().map(Self::utc)
    }
}
