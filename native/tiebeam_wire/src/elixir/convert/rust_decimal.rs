//! Conversions to and from `rust_decimal`.

use crate::elixir::{Decimal, InvalidValue};

convert!(rust_decimal::Decimal => Decimal);

impl From<rust_decimal::Decimal> for Decimal {
    fn from(value: rust_decimal::Decimal) -> Self {
        let mut decimal = Self::new(value.mantissa(), -i64::from(value.scale()));
        // Zero has a sign too.
        decimal.is_negative = value.is_sign_negative();
        decimal
    }
}

/// Fails rather than round.
impl TryFrom<Decimal> for rust_decimal::Decimal {
    type Error = InvalidValue;

    fn try_from(value: Decimal) -> Result<Self, InvalidValue> {
        let message = "the Decimal does not fit rust_decimal, which holds finite numbers of 96 \
                       bits with at most 28 decimal places; round it first";
        let mut decimal = exact(&value).ok_or_else(|| InvalidValue(message.into()))?;
        decimal.set_sign_negative(value.is_negative);
        Ok(decimal)
    }
}

fn exact(value: &Decimal) -> Option<rust_decimal::Decimal> {
    let mut mantissa = i128::try_from(value.mantissa()?).ok()?;
    let mut scale = value.exponent().checked_neg()?;
    if mantissa == 0 {
        scale = scale.clamp(0, rust_decimal::Decimal::MAX_SCALE.into());
    } else if scale < 0 {
        mantissa = mantissa.checked_mul(10_i128.checked_pow(u32::try_from(-scale).ok()?)?)?;
        scale = 0;
    }
    let mut scale = u32::try_from(scale).ok()?;
    loop {
        match rust_decimal::Decimal::try_from_i128_with_scale(mantissa, scale) {
            Ok(decimal) => return Some(decimal),
            // Dropping a trailing zero keeps the value.
            Err(_) if mantissa % 10 == 0 => {
                (mantissa, scale) = (mantissa / 10, scale.checked_sub(1)?)
            }
            Err(_) => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimal_conversion_is_exact_or_fails() {
        for (mantissa, exponent, expected) in [
            (-12340, -3, Some("-12.340")),
            (12, 3, Some("12000")),
            (0, i64::MAX, Some("0")),
            (100, -30, Some("0.0000000000000000000000000001")),
            (101, -30, None),
            (1, 29, None),
            (1, i64::MIN, None),
            (1_i128 << 96, -1, None),
        ] {
            let converted = rust_decimal::Decimal::try_from(Decimal::new(mantissa, exponent));
            assert_eq!(
                converted.ok().map(|decimal| decimal.to_string()).as_deref(),
                expected
            );
        }
    }
}
