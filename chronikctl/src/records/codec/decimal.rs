//! Exact decimals as Avro and Confluent's Protobuf type store them: an integer in two's complement, and a scale.

use std::fmt;

use num_bigint::{BigInt, Sign};

use super::Mismatch;

/// Converting between binary and decimal digits takes quadratic time.
const MAX_DIGITS: usize = 1000;

/// The number `unscaled` / 10^`scale`.
pub(super) struct Decimal {
    unscaled: BigInt,
    scale: i32,
}

impl Decimal {
    pub(super) fn from_bytes(bytes: &[u8], scale: i32) -> Result<Decimal, Mismatch> {
        check_size(bytes.len() * 2, scale)?;
        Ok(Decimal {
            unscaled: BigInt::from_signed_bytes_be(bytes),
            scale,
        })
    }

    /// Parses `-12.50` or `1.25e3`.
    pub(super) fn parse(text: &str) -> Result<Decimal, Mismatch> {
        let invalid = || Mismatch::new("expected a decimal number");
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let exponent: i16 = exponent.parse().map_err(|_| invalid())?;
        check_size(mantissa.len(), exponent.into())?;

        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(invalid());
        }
        Ok(Decimal {
            unscaled: format!("{whole}{fraction}")
                .parse()
                .map_err(|_| invalid())?,
            scale: fraction.len() as i32 - i32::from(exponent),
        })
    }

    /// Returns the same number with another scale. It never rounds.
    pub(super) fn rescale(self, scale: i32) -> Result<Decimal, Mismatch> {
        check_size(0, scale)?;
        let factor = BigInt::from(10_u32).pow(scale.abs_diff(self.scale));
        let unscaled = if scale >= self.scale {
            self.unscaled * factor
        } else if (&self.unscaled % &factor).sign() == Sign::NoSign {
            self.unscaled / factor
        } else {
            return Err(Mismatch::new(format!(
                "{self} has more than {scale} digits after the point"
            )));
        };
        Ok(Decimal { unscaled, scale })
    }

    pub(super) fn scale(&self) -> i32 {
        self.scale
    }

    pub(super) fn precision(&self) -> usize {
        self.unscaled.magnitude().to_string().len()
    }

    pub(super) fn is_negative(&self) -> bool {
        self.unscaled.sign() == Sign::Minus
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        self.unscaled.to_signed_bytes_be()
    }
}

fn check_size(digits: usize, scale: i32) -> Result<(), Mismatch> {
    if digits > MAX_DIGITS || scale.unsigned_abs() as usize > MAX_DIGITS {
        return Err(Mismatch::new(format!(
            "a decimal has more than {MAX_DIGITS} digits"
        )));
    }
    Ok(())
}

/// Writes a JSON number with all its digits.
impl fmt::Display for Decimal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let places = self.scale.unsigned_abs() as usize;
        if self.scale == 0 {
            return write!(formatter, "{}", self.unscaled);
        }
        if self.scale < 0 {
            return write!(formatter, "{}e{places}", self.unscaled);
        }

        let sign = if self.is_negative() { "-" } else { "" };
        let digits = self.unscaled.magnitude().to_string();
        let padded = format!("{digits:0>width$}", width = places + 1);
        let (whole, fraction) = padded.split_at(padded.len() - places);
        write!(formatter, "{sign}{whole}.{fraction}")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn rescaling_never_rounds() {
        let rescale = |text: &str| Decimal::parse(text).unwrap().rescale(2);
        assert_eq!(rescale("-0.5").unwrap().to_string(), "-0.50");
        assert_eq!(rescale("1.2e3").unwrap().to_string(), "1200.00");
        assert_eq!(rescale("0.0100").unwrap().to_string(), "0.01");
        assert!(rescale("0.011").is_err());
    }

    proptest! {
        #[test]
        fn every_decimal_is_read_back(unscaled in any::<i128>(), scale in -50..50_i32) {
            let decimal = Decimal::from_bytes(&unscaled.to_be_bytes(), scale).unwrap();
            let parsed = Decimal::parse(&decimal.to_string()).unwrap();
            prop_assert_eq!(parsed.to_bytes(), decimal.to_bytes());
            prop_assert_eq!(parsed.scale(), scale);
        }

        #[test]
        fn no_text_panics(text in "[-+0-9.eEé]{0,12}", scale in any::<i16>()) {
            _ = Decimal::parse(&text).and_then(|decimal| decimal.rescale(scale.into()));
        }
    }
}
