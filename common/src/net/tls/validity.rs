//! The validity period of a certificate.

use super::explain::date;

/// The longest time before its expiry at which a certificate is reported as a problem.
const WARNING_S_MAX: i64 = 7 * 86_400;
/// A short-lived certificate is reported only in the last quarter of its lifetime. Renewal tools usually
/// replace it while a third is left.
const WARNING_LIFETIME_DIVISOR: i64 = 4;

/// The first and the last valid time, in Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    pub from_s: i64,
    pub until_s: i64,
}

impl Validity {
    /// Reads the field `validity` of a DER certificate (RFC 5280, section 4.1).
    pub fn of(certificate: &[u8]) -> Option<Validity> {
        /// The tag of `version`, the first field. A certificate of version 1 omits it.
        const VERSION_TAG: u8 = 0xa0;
        let signed = fields(fields(certificate)?.first()?)?;
        let has_version = signed.first()?.first() == Some(&VERSION_TAG);
        let period = fields(signed.get(3 + usize::from(has_version))?)?;
        Some(Validity {
            from_s: seconds(period.first()?)?,
            until_s: seconds(period.get(1)?)?,
        })
    }

    pub fn includes(&self, now_s: i64) -> bool {
        (self.from_s..=self.until_s).contains(&now_s)
    }

    /// Describes why the certificate needs attention. The text follows "the certificate".
    pub fn problem(&self, now_s: i64) -> Option<String> {
        let at = |seconds: i64| date(seconds.max(0).cast_unsigned());
        let lifetime_s = self.until_s - self.from_s;
        let warning_s = (lifetime_s / WARNING_LIFETIME_DIVISOR).min(WARNING_S_MAX);
        match self.until_s - now_s {
            ..0 => Some(format!("expired at {}", at(self.until_s))),
            _ if now_s < self.from_s => Some(format!("is not valid before {}", at(self.from_s))),
            left_s if left_s < warning_s => Some(format!("has {} hours left", left_s / 3_600)),
            _ => None,
        }
    }
}

fn fields(sequence: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_der(sequence, |all| {
        all.collect_sequence_of(|field| field.read_der())
    })
    .ok()
}

fn seconds(time: &[u8]) -> Option<i64> {
    let before_2050 = yasna::parse_der(time, |time| Ok(*time.read_utctime()?.datetime()));
    let later = |_| yasna::parse_der(time, |time| Ok(*time.read_generalized_time()?.datetime()));
    Some(before_2050.or_else(later).ok()?.unix_timestamp())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_S: i64 = 3_600;

    #[test]
    fn the_warning_depends_on_the_lifetime() {
        for (lifetime_hours, now_hours, expected) in [
            (24, 0, None),
            (24, 17, None),
            (24, 19, Some("has 5 hours left")),
            (24, 25, Some("expired at 1970-01-02T00:00:00Z")),
            (24, -1, Some("is not valid before 1970-01-01T00:00:00Z")),
            (2_400, 2_200, None),
            (2_400, 2_300, Some("has 100 hours left")),
        ] {
            let validity = Validity {
                from_s: 0,
                until_s: lifetime_hours * HOUR_S,
            };
            assert_eq!(validity.problem(now_hours * HOUR_S).as_deref(), expected);
        }
    }
}
