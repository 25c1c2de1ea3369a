//! Conversions to and from `jiff`.

use jiff::tz::Offset;
use jiff::{Timestamp, civil};

use crate::elixir::{Date, DateTime, InvalidValue, NaiveDateTime, Time};

convert!(civil::Date => Date);
convert!(civil::Time => Time);
convert!(civil::DateTime => NaiveDateTime);
convert!(Timestamp => DateTime);

// Civil dates and times have the same ranges on both sides.

impl From<Date> for civil::Date {
    fn from(date: Date) -> Self {
        civil::date(date.year() as i16, date.month() as i8, date.day() as i8)
    }
}

impl From<civil::Date> for Date {
    fn from(date: civil::Date) -> Self {
        Self::new(date.year().into(), date.month() as u8, date.day() as u8)
            .expect("every civil date is a valid Date")
    }
}

impl From<Time> for civil::Time {
    fn from(time: Time) -> Self {
        let nanosecond = time.microsecond() as i32 * 1000;
        civil::time(
            time.hour() as i8,
            time.minute() as i8,
            time.second() as i8,
            nanosecond,
        )
    }
}

impl From<civil::Time> for Time {
    fn from(time: civil::Time) -> Self {
        Self::new(time.hour() as u8, time.minute() as u8, time.second() as u8)
            .and_then(|whole| whole.with_microsecond(time.subsec_nanosecond() as u32 / 1000, 6))
            .expect("every civil time is a valid Time")
    }
}

impl From<NaiveDateTime> for civil::DateTime {
    fn from(value: NaiveDateTime) -> Self {
        Self::from_parts(value.date().into(), value.time().into())
    }
}

impl From<civil::DateTime> for NaiveDateTime {
    fn from(value: civil::DateTime) -> Self {
        Self::new(value.date().into(), value.time().into())
    }
}

impl TryFrom<DateTime> for Timestamp {
    type Error = InvalidValue;

    fn try_from(value: DateTime) -> Result<Self, InvalidValue> {
        Offset::from_seconds(value.offset())
            .and_then(|offset| offset.to_timestamp(value.local().into()))
            .map_err(|_| InvalidValue(format!("{value} is out of range for jiff::Timestamp")))
    }
}

impl From<Timestamp> for DateTime {
    fn from(value: Timestamp) -> Self {
        Self::utc(Offset::UTC.to_datetime(value).into())
    }
}
