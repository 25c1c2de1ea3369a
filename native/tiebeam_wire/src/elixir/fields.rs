//! The calendar structs as they are on the wire.
//!
//! Each declares `__struct__`, so that its name is also checked and written where serde hides the
//! serde name.

use serde::{Deserialize, Serialize};

use super::{InvalidValue, calendar};
use crate::Atom;

const ISO: &str = "Elixir.Calendar.ISO";

/// Checks the `__struct__` of a value.
pub(super) fn expect_struct(found: &Atom, module: &'static str) -> Result<(), InvalidValue> {
    if *found == module {
        return Ok(());
    }
    Err(InvalidValue(format!(
        "expected the struct {module}, found {}",
        found.as_str()
    )))
}

/// Declares the wire form of a calendar type, and the conversions in both directions.
macro_rules! fields {
    (
        $type:ident, $module:literal, $expecting:literal,
        |$value:ident| { $($field:ident: $field_type:ty = $get:expr,)* },
        $build:expr
    ) => {
        #[derive(Serialize, Deserialize)]
        #[serde(rename = $module, expecting = $expecting)]
        pub(super) struct $type {
            #[serde(rename = "__struct__")]
            module: Atom,
            calendar: Atom,
            $($field: $field_type,)*
        }

        impl From<calendar::$type> for $type {
            fn from($value: calendar::$type) -> Self {
                Self {
                    module: Atom::of($module),
                    calendar: Atom::of(ISO),
                    $($field: $get,)*
                }
            }
        }

        impl TryFrom<$type> for calendar::$type {
            type Error = InvalidValue;

            fn try_from(fields: $type) -> Result<Self, InvalidValue> {
                let $type { module, calendar, $($field,)* } = fields;
                expect_struct(&module, $module)?;
                if calendar != ISO {
                    return Err(InvalidValue(format!(
                        "unsupported calendar {calendar}; convert the value to Calendar.ISO"
                    )));
                }
                $build
            }
        }
    };
}

fn time(
    (hour, minute, second): (u8, u8, u8),
    (microsecond, precision): (u32, u8),
) -> Result<calendar::Time, InvalidValue> {
    calendar::Time::new(hour, minute, second)?.with_microsecond(microsecond, precision)
}

fn fraction(time: calendar::Time) -> (u32, u8) {
    (time.microsecond(), time.precision())
}

fields!(
    Date, "Elixir.Date", "a Date",
    |date| {
        year: i32 = date.year(),
        month: u8 = date.month(),
        day: u8 = date.day(),
    },
    Self::new(year, month, day)
);

fields!(
    Time, "Elixir.Time", "a Time",
    |time| {
        hour: u8 = time.hour(),
        minute: u8 = time.minute(),
        second: u8 = time.second(),
        microsecond: (u32, u8) = fraction(time),
    },
    time((hour, minute, second), microsecond)
);

fields!(
    NaiveDateTime, "Elixir.NaiveDateTime", "a NaiveDateTime",
    |value| {
        year: i32 = value.date().year(),
        month: u8 = value.date().month(),
        day: u8 = value.date().day(),
        hour: u8 = value.time().hour(),
        minute: u8 = value.time().minute(),
        second: u8 = value.time().second(),
        microsecond: (u32, u8) = fraction(value.time()),
    },
    Ok(Self::new(
        calendar::Date::new(year, month, day)?,
        time((hour, minute, second), microsecond)?,
    ))
);

fields!(
    DateTime, "Elixir.DateTime", "a DateTime",
    |value| {
        year: i32 = value.local.date().year(),
        month: u8 = value.local.date().month(),
        day: u8 = value.local.date().day(),
        hour: u8 = value.local.time().hour(),
        minute: u8 = value.local.time().minute(),
        second: u8 = value.local.time().second(),
        microsecond: (u32, u8) = fraction(value.local.time()),
        time_zone: String = value.time_zone,
        zone_abbr: String = value.zone_abbr,
        utc_offset: i32 = value.utc_offset,
        std_offset: i32 = value.std_offset,
    },
    Ok(Self {
        local: calendar::NaiveDateTime::new(
            calendar::Date::new(year, month, day)?,
            time((hour, minute, second), microsecond)?,
        ),
        time_zone,
        zone_abbr,
        utc_offset,
        std_offset,
    })
);
