//! Reads numbers exactly, in the forms in which spreadsheets and pandas rewrite them: `12.0`, `1.2e+01`, `1,234`
//! or `1.234,5`.

const GROUP_SEPARATORS: [char; 7] = [',', '.', '\'', '’', ' ', '\u{a0}', '\u{202f}'];

/// A decimal number. Equal values have equal `digits` and `point`.
#[derive(Clone, Debug, PartialEq)]
pub struct Number {
    /// The digits without leading and trailing zeros.
    digits: String,
    /// The position of the decimal point in `digits`.
    point: i32,
    /// The number of decimals as written. It is negative if an exponent stands for digits that are not written.
    pub decimals: i32,
}

impl Number {
    /// Returns each value that the text can have. `1.234` has two, and a text that is no number has none.
    pub fn readings(text: &str) -> Vec<Number> {
        let text: String = text.chars().map(to_ascii_digit).collect();
        // These keep a spreadsheet from reading a cell as a number.
        let text = text.trim_start_matches(['\'', '=']).trim_matches('"');
        let (mantissa, exponent) = match text.split_once(['e', 'E']) {
            // Without a point or a sign, such a text is a hexadecimal id.
            Some((mantissa, exponent)) if text.contains(['.', ',', '+']) => {
                (mantissa, exponent.parse::<i8>().ok())
            }
            _ => (text, Some(0)),
        };
        let read = |point| Number::parse(mantissa, point, exponent?.into());
        let mut readings: Vec<_> = ['.', ','].into_iter().filter_map(read).collect();
        readings.dedup();
        readings
    }

    /// Returns the value of a text that can only be one whole number.
    pub fn integer(text: &str) -> Option<u64> {
        let readings = Number::readings(text);
        let mut whole = readings.iter().filter_map(|number| {
            let zeros = u32::try_from(number.point - number.digits.len() as i32).ok()?;
            let digits: u64 = format!("0{}", number.digits).parse().ok()?;
            (digits.checked_mul(10_u64.checked_pow(zeros)?)).filter(|_| number.decimals >= 0)
        });
        whole.next().filter(|_| whole.next().is_none())
    }

    pub fn value(&self) -> (String, i32) {
        (self.digits.clone(), self.point)
    }

    pub fn to_f64(&self) -> f64 {
        let text = format!("0.{}0e{}", self.digits, self.point);
        text.parse().expect("digits and an exponent are a number")
    }

    fn parse(text: &str, point: char, exponent: i32) -> Option<Number> {
        /// Far more than any id has. It keeps the positions within `i32`.
        const BYTES_MAX: usize = 100;
        let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        let (whole, fraction) = text.split_once(point).unwrap_or((text, ""));
        let groups: Vec<_> = whole.split(GROUP_SEPARATORS).collect();
        let (first, later) = groups.split_first()?;
        let is_grouped =
            exponent == 0 && first.len() <= 3 && later.iter().all(|group| group.len() == 3);
        let all = groups.concat() + fraction;
        let is_valid = !first.is_empty() && (later.is_empty() || is_grouped) && is_digits(&all);
        if !is_valid || text.len() > BYTES_MAX {
            return None;
        }
        let (significant, decimals) = (
            all.trim_start_matches('0'),
            fraction.len() as i32 - exponent,
        );
        Some(Number {
            digits: significant.trim_end_matches('0').to_owned(),
            point: match significant {
                "" => 0,
                _ => significant.len() as i32 - decimals,
            },
            decimals,
        })
    }
}

/// Converts a full-width digit, which East Asian keyboards type.
fn to_ascii_digit(char: char) -> char {
    match char {
        '０'..='９' => char::from(b'0' + (u32::from(char) - u32::from('０')) as u8),
        _ => char,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewritten_integers_keep_their_value() {
        for text in [
            "1200",
            "001200",
            "1200.0",
            "1200,00",
            "1,200",
            "1.200",
            "1 200",
            "1.200e+03",
            "'1200",
            "=\"1200\"",
            "１２００",
        ] {
            assert_eq!(Number::integer(text), Some(1_200), "{text}");
        }
        for text in [
            "", "1.000", "1.2e+03", "12e2", "1.5", "1,20,0", "-1", "1.0e+99",
        ] {
            assert_eq!(Number::integer(text), None, "{text}");
        }
        assert_eq!(Number::integer("0.0"), Some(0));
    }
}
