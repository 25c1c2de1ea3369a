//! The struct of the `decimal` package.

use std::fmt;

use num_bigint::{BigInt, BigUint, Sign};
use serde::{Deserialize, Serialize};

use super::InvalidValue;
use super::fields::expect_struct;
use crate::{Atom, Term};

/// Elixir's `Decimal`: an integer of any size times a power of ten, an infinity, or NaN.
///
/// It has no arithmetic; convert it to `rust_decimal::Decimal` for that. As with Elixir's `==`,
/// `1.0` and `1.00` are not equal. It displays as `Decimal.to_string/1` does.
///
/// ```
/// assert_eq!(tiebeam_wire::elixir::Decimal::new(-12345, -2).to_string(), "-123.45");
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "Fields", into = "Fields")]
pub struct Decimal {
    pub(super) is_negative: bool,
    coefficient: Coefficient,
    exponent: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Coefficient {
    Finite(BigUint),
    Infinite,
    NaN,
}

impl Decimal {
    /// Creates the decimal `mantissa` × 10<sup>`exponent`</sup>.
    pub fn new(mantissa: impl Into<BigInt>, exponent: i64) -> Self {
        let (sign, coefficient) = mantissa.into().into_parts();
        Self {
            is_negative: sign == Sign::Minus,
            coefficient: Coefficient::Finite(coefficient),
            exponent,
        }
    }

    /// The signed mantissa, or `None` for an infinity or NaN.
    pub fn mantissa(&self) -> Option<BigInt> {
        let Coefficient::Finite(coefficient) = &self.coefficient else {
            return None;
        };
        let sign = if self.is_negative {
            Sign::Minus
        } else {
            Sign::Plus
        };
        Some(BigInt::from_biguint(sign, coefficient.clone()))
    }

    /// The power of ten.
    pub fn exponent(&self) -> i64 {
        self.exponent
    }
}

/// Follows `to-scientific-string` of the *General Decimal Arithmetic Specification*.
impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_negative { "-" } else { "" })?;
        let digits = match &self.coefficient {
            Coefficient::Finite(coefficient) => coefficient.to_string(),
            Coefficient::Infinite => return f.write_str("Infinity"),
            Coefficient::NaN => return f.write_str("NaN"),
        };
        let adjusted = i128::from(self.exponent) + digits.len() as i128 - 1;
        if self.exponent == 0 {
            return f.write_str(&digits);
        }
        if self.exponent < 0 && adjusted >= -6 {
            let scale = self.exponent.unsigned_abs() as usize;
            let digits = "0".repeat((scale + 1).saturating_sub(digits.len())) + &digits;
            let (integer_part, fraction) = digits.split_at(digits.len() - scale);
            return write!(f, "{integer_part}.{fraction}");
        }
        let (first, rest) = digits.split_at(1);
        let point = if rest.is_empty() { "" } else { "." };
        write!(f, "{first}{point}{rest}E{adjusted:+}")
    }
}

const MODULE: &str = "Elixir.Decimal";

#[derive(Serialize, Deserialize)]
#[serde(rename = "Elixir.Decimal", expecting = "a Decimal")]
struct Fields {
    #[serde(rename = "__struct__")]
    module: Atom,
    sign: i8,
    coef: Term,
    exp: i64,
}

impl From<Decimal> for Fields {
    fn from(decimal: Decimal) -> Self {
        Self {
            module: Atom::of(MODULE),
            sign: if decimal.is_negative { -1 } else { 1 },
            coef: match decimal.coefficient {
                Coefficient::Finite(coefficient) => BigInt::from(coefficient).into(),
                Coefficient::Infinite => Term::atom("inf"),
                Coefficient::NaN => Term::atom("NaN"),
            },
            exp: decimal.exponent,
        }
    }
}

impl TryFrom<Fields> for Decimal {
    type Error = InvalidValue;

    fn try_from(fields: Fields) -> Result<Self, InvalidValue> {
        expect_struct(&fields.module, MODULE)?;
        let coefficient = match fields.coef {
            Term::Integer(integer) => BigUint::try_from(integer).ok().map(Coefficient::Finite),
            Term::Big(integer) => integer.to_biguint().map(Coefficient::Finite),
            Term::Atom(atom) if atom == "inf" => Some(Coefficient::Infinite),
            Term::Atom(atom) if atom == "NaN" => Some(Coefficient::NaN),
            _ => None,
        };
        match (fields.sign, coefficient) {
            (sign @ (1 | -1), Some(coefficient)) => Ok(Self {
                is_negative: sign < 0,
                coefficient,
                exponent: fields.exp,
            }),
            _ => Err(InvalidValue(
                "invalid sign or coefficient in a Decimal".into(),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimal_display_matches_elixir() {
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
            assert_eq!(
                crate::value::from_term::<Decimal>(&term)
                    .unwrap()
                    .to_string(),
                expected
            );
        }
    }
}
