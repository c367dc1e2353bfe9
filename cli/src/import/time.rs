//! Parses and checks the times in a file.

use std::time::Duration;
use std::time::SystemTime;
use std::time::UNIX_EPOCH;

use super::number::Number;
use super::record::Location;
use super::record::Record;
use crate::error::Error;

/// A smaller Unix time is in seconds. In milliseconds it would be before 1974, and in seconds it is the year
/// 5138.
const MILLISECONDS_MIN: u64 = 100_000_000_000;
/// The year 1980. A smaller number is not a Unix time, but a spreadsheet's day number or a date such as 20240531.
const UNIX_MS_MIN: u64 = 315_532_800_000;

/// Parses Unix seconds or milliseconds, or an RFC 3339 time, and returns Unix milliseconds.
pub(super) fn parse(text: Option<&str>, location: Location) -> Result<u64, Error> {
    let text = text.map(str::trim).filter(|text| !text.is_empty());
    let text = text.ok_or_else(|| location.error("--keep-times needs the field \"timestamp\""))?;
    let unix_ms = unix_ms(text).filter(|time_ms| *time_ms >= UNIX_MS_MIN);
    let time_ms = unix_ms.or_else(|| rfc3339_ms(text)).ok_or_else(|| {
        location.error(format!(
            "\"{text:.40}\" is not a Unix time or a time such as 2024-05-31T12:00:00+02:00"
        ))
    })?;
    #[expect(
        clippy::disallowed_methods,
        reason = "a node rejects a time in the future"
    )]
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    match Duration::from_millis(time_ms) > now {
        true => Err(location.error(format!("the time {text} is in the future"))),
        false => Ok(time_ms),
    }
}

/// Returns a time in seconds for each way to read its date: with the day first, and with the month first. It
/// accepts more forms than [`parse`], because finding the order needs neither a zone nor a unit.
pub(super) fn readings(text: &str) -> [Option<f64>; 2] {
    let seconds = |time_ms: u64| time_ms as f64 / 1e3;
    let number = Number::readings(text).first().map(Number::to_f64);
    let number = number.map(|number| match number >= MILLISECONDS_MIN as f64 {
        true => number / 1e3,
        false => number,
    });
    match number.or_else(|| rfc3339_ms(text).map(seconds)) {
        Some(seconds) => [Some(seconds); 2],
        None => [true, false].map(|is_day_first| local_ms(text, is_day_first).map(seconds)),
    }
}

/// Fails if a time is earlier than the one before it, because a channel's timestamps never decrease.
pub(super) fn check_order(records: &[Record]) -> Result<(), Error> {
    let mut pairs = records.iter().zip(records.iter().skip(1));
    match pairs.find(|(one, next)| next.timestamp < one.timestamp) {
        Some((one, next)) => Err(next.location.error(format!(
            "the time is earlier than that of {}; --keep-times needs a file in order of time",
            one.location
        ))),
        None => Ok(()),
    }
}

/// Fails if the first record to post is older than the channel's newest message.
pub(super) fn check_start(first: &Record, newest_ms: u64) -> Result<(), Error> {
    match first.timestamp.is_some_and(|time_ms| time_ms < newest_ms) {
        true => Err(first.location.error(
            "the time is earlier than the channel's newest message; import into a new channel, or without \
             --keep-times",
        )),
        false => Ok(()),
    }
}

fn unix_ms(text: &str) -> Option<u64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let whole: u64 = whole.parse().ok()?;
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    match whole {
        MILLISECONDS_MIN.. => Some(whole),
        _ => Some(whole * 1_000 + format!("{fraction:0<3.3}").parse::<u64>().ok()?),
    }
}

/// Parses a date as a spreadsheet shows it, such as `31.05.2024 13:00` or `5/31/24 1:00 PM`.
fn local_ms(text: &str, is_day_first: bool) -> Option<u64> {
    let text = text.to_ascii_uppercase();
    let is_afternoon = text.ends_with("PM");
    let clock = text.strip_suffix("AM").or(text.strip_suffix("PM"));
    let parts = clock
        .unwrap_or(&text)
        .split(['/', '.', '-', ':', ',', ' ', 'T', '\u{202f}']);
    let parts = parts.filter(|part| !part.is_empty()).map(str::parse::<u16>);
    let parts: Vec<u16> = parts.collect::<Result<_, _>>().ok()?;
    let (year, month, day) = match *parts.first_chunk()? {
        [year, month, day] if year >= 100 => (year, month, day),
        [day, month, year] if is_day_first => (year, month, day),
        [month, day, year] => (year, month, day),
    };
    let year = if year < 100 { year + 2000 } else { year };
    let [hour, minute, second] = [3, 4, 5].map(|part| parts.get(part).copied().unwrap_or(0));
    let hour = clock.map_or(hour, |_| hour % 12 + 12 * u16::from(is_afternoon));
    rfc3339_ms(&format!(
        "{year}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}"
    ))
}

/// Parses a date and time. Without an offset it is in UTC.
pub fn rfc3339_ms(text: &str) -> Option<u64> {
    const DATE_CHARS: usize = "2024-05-31".len();
    let sign = text.rfind(['+', '-']).filter(|sign| *sign > DATE_CHARS);
    let (local, offset) = text.split_at(sign.unwrap_or(text.len()));
    let local = humantime::parse_rfc3339_weak(local.trim_end()).ok()?;
    let local_ms = u64::try_from(local.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()?;
    let offset: i16 = match offset.replace(':', "") {
        none if none.is_empty() => 0,
        hours if hours.len() == "+02".len() => format!("{hours}00").parse().ok()?,
        digits if digits.len() == "+0200".len() => digits.parse().ok()?,
        _ => return None,
    };
    let minutes = i64::from(offset / 100 * 60 + offset % 100);
    local_ms.checked_add_signed(-minutes * 60_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_in_common_formats() {
        let read = |text| parse(Some(text), Location::line(1)).ok();
        for text in [
            "1700000000500",
            "1700000000.5",
            "1700000000.500900",
            "2023-11-14T22:13:20.5Z",
            "2023-11-14 22:13:20.500",
            "2023-11-15T00:13:20.500+02:00",
            "2023-11-14T18:43:20.5-0330",
        ] {
            assert_eq!(read(text), Some(1_700_000_000_500), "{text}");
        }
        for bad in [
            "",
            "yesterday",
            "14/11/2023",
            "1.x",
            "45443.5",
            "20240531",
            "202405311200",
            "2023-11-14T22:13:20+2",
            "99999999999",
        ] {
            assert_eq!(read(bad), None, "{bad}");
        }
    }
}
