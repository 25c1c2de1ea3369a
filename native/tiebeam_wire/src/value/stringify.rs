//! Elixir's structs that other languages treat as texts: dates, times and decimals.

use crate::term::{Map, Term};

/// The most keys that one of these structs has.
pub(super) const KEYS_MAX: usize = 16;

/// Returns the text of a struct: a date or a time by ISO 8601, a decimal as `Decimal.to_string/1` writes it. `None`
/// for any other struct.
pub(super) fn text(map: &Map) -> Option<String> {
    let name = map.get_atom("__struct__")?.as_atom()?;
    match name.as_str() {
        "Elixir.Date" => date(map),
        "Elixir.Time" => time(map),
        "Elixir.NaiveDateTime" => Some(format!("{}T{}", date(map)?, time(map)?)),
        "Elixir.DateTime" => Some(format!("{}T{}{}", date(map)?, time(map)?, offset(map)?)),
        "Elixir.Decimal" => decimal(map),
        _ => None,
    }
}

fn integer(map: &Map, key: &str) -> Option<i64> {
    map.get_atom(key)?.as_integer()
}

/// Whether the calendar is ISO: dates of other calendars have other texts.
fn is_iso(map: &Map) -> bool {
    let calendar = map.get_atom("calendar");
    calendar.is_some_and(|calendar| calendar.is_atom("Elixir.Calendar.ISO"))
}

fn date(map: &Map) -> Option<String> {
    let (year, month, day) = (
        integer(map, "year")?,
        integer(map, "month")?,
        integer(map, "day")?,
    );
    let sign = if year < 0 { "-" } else { "" };
    is_iso(map).then(|| format!("{sign}{:04}-{month:02}-{day:02}", year.unsigned_abs()))
}

fn time(map: &Map) -> Option<String> {
    let (hour, minute, second) = (
        integer(map, "hour")?,
        integer(map, "minute")?,
        integer(map, "second")?,
    );
    let [microsecond, precision] = map.get_atom("microsecond")?.as_tuple()? else {
        return None;
    };
    let digits = format!("{:06}", microsecond.as_integer()?);
    let fraction = match usize::try_from(precision.as_integer()?).ok()? {
        0 => String::new(),
        precision => format!(".{}", digits.get(..precision)?),
    };
    is_iso(map).then(|| format!("{hour:02}:{minute:02}:{second:02}{fraction}"))
}

fn offset(map: &Map) -> Option<String> {
    let seconds = integer(map, "utc_offset")?.checked_add(integer(map, "std_offset")?)?;
    let zone = map.get_atom("time_zone")?.as_binary()?;
    if seconds == 0 && zone.as_slice() == b"Etc/UTC" {
        return Some("Z".to_owned());
    }
    let sign = if seconds < 0 { '-' } else { '+' };
    let minutes = seconds.unsigned_abs() / 60;
    Some(format!("{sign}{:02}:{:02}", minutes / 60, minutes % 60))
}

/// Writes a decimal by the rules of the *General Decimal Arithmetic Specification* for `to-scientific-string`.
fn decimal(map: &Map) -> Option<String> {
    let sign = if integer(map, "sign")? < 0 { "-" } else { "" };
    let digits = match map.get_atom("coef")? {
        Term::Atom(atom) => {
            return match atom.as_str() {
                "inf" => Some(format!("{sign}Infinity")),
                "NaN" => Some(format!("{sign}NaN")),
                _ => None,
            };
        }
        coefficient @ (Term::Integer(_) | Term::Big(_)) => coefficient.to_string(),
        _ => return None,
    };
    let exponent = integer(map, "exp")?;
    let adjusted = exponent.checked_add(i64::try_from(digits.len()).ok()? - 1)?;
    if exponent == 0 {
        return Some(format!("{sign}{digits}"));
    }
    if exponent < 0 && adjusted >= -6 {
        let places = usize::try_from(exponent.unsigned_abs()).ok()?;
        let digits = format!("{digits:0>width$}", width = places + 1);
        let (whole, fraction) = digits.split_at(digits.len() - places);
        return Some(format!("{sign}{whole}.{fraction}"));
    }
    let (first, rest) = digits.split_at(1);
    let point = if rest.is_empty() { "" } else { "." };
    Some(format!("{sign}{first}{point}{rest}E{adjusted:+}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimals_are_printed_as_elixir_prints_them() {
        for (sign, coefficient, exponent, expected) in [
            (1, "0", 0, "0"),
            (1, "123", 0, "123"),
            (-1, "123", 0, "-123"),
            (1, "123", 1, "1.23E+3"),
            (1, "123", 3, "1.23E+5"),
            (1, "1", 3, "1E+3"),
            (1, "123", -1, "12.3"),
            (1, "123", -5, "0.00123"),
            (1, "123", -10, "1.23E-8"),
            (-1, "123", -12, "-1.23E-10"),
            (1, "5", -1, "0.5"),
            (
                1,
                "123456789012345678901234567890",
                -2,
                "1234567890123456789012345678.90",
            ),
            (1, "1", 1_000_000_000, "1E+1000000000"),
            (-1, "inf", 0, "-Infinity"),
            (1, "'NaN'", 0, "NaN"),
        ] {
            let term = format!(
                "#{{'__struct__' => 'Elixir.Decimal',sign => {sign},coef => {coefficient},exp => {exponent}}}"
            );
            let term = Term::parse(&term).unwrap();
            assert_eq!(text(term.as_map().unwrap()).as_deref(), Some(expected));
        }
    }
}
