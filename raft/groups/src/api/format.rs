//! Formats node lists, counts and times for human-readable messages.

use accord_transport::NodeId;

const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

/// Formats a list as "node 1", "nodes 1 and 2" or "nodes 1, 2 and 3".
pub fn nodes(nodes: &[NodeId]) -> String {
    let names: Vec<String> = nodes.iter().map(u64::to_string).collect();
    match names.split_last() {
        Some((last, [])) => format!("node {last}"),
        Some((last, others)) => format!("nodes {} and {last}", others.join(", ")),
        None => "no node".to_owned(),
    }
}

/// Formats a list as "node 1 and node 2".
pub fn each_node(nodes: &[NodeId]) -> String {
    let names: Vec<_> = nodes.iter().map(|node| format!("node {node}")).collect();
    names.join(" and ")
}

/// Formats a count as "1 channel has" or "1,204 channels have".
pub fn channels_have(count: u64) -> String {
    match count {
        1 => "1 channel has".to_owned(),
        _ => format!("{} channels have", grouped(count)),
    }
}

fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats Unix milliseconds as an RFC 3339 time in UTC, like the log but in whole seconds.
pub fn utc(unix_ms: u64) -> String {
    let seconds = unix_ms / 1_000;
    let (year, month, day) = date(seconds / SECONDS_PER_DAY);
    let (hours, minutes) = (seconds / 3_600 % 24, seconds / 60 % 60);
    let seconds = seconds % 60;
    format!("{year:04}-{month:02}-{day:02}T{hours:02}:{minutes:02}:{seconds:02}Z")
}

/// Converts days since 1970 to a Gregorian date. The calculation uses 400-year cycles, which all have the
/// same length, and starts each year in March, so that the leap day comes last.
fn date(day: u64) -> (u64, u64, u64) {
    const DAYS_PER_ERA: u64 = 146_097;
    const DAYS_FROM_MARCH_0000_TO_1970: u64 = 719_468;
    let day = day + DAYS_FROM_MARCH_0000_TO_1970;
    let (era, day) = (day / DAYS_PER_ERA, day % DAYS_PER_ERA);
    let year = (day - day / 1_460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    // Starting in March, each run of five months has 153 days.
    let month = (5 * day + 2) / 153;
    let day_of_month = day - (153 * month + 2) / 5 + 1;
    let (month, next_year) = match month < 10 {
        true => (month + 3, 0),
        false => (month - 9, 1),
    };
    (400 * era + year + next_year, month, day_of_month)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_and_numbers() {
        assert_eq!(nodes(&[3]), "node 3");
        assert_eq!(nodes(&[1, 2]), "nodes 1 and 2");
        assert_eq!(nodes(&[1, 2, 3]), "nodes 1, 2 and 3");
        assert_eq!(channels_have(0), "0 channels have");
        assert_eq!(channels_have(1), "1 channel has");
        assert_eq!(channels_have(999), "999 channels have");
        assert_eq!(channels_have(1_204), "1,204 channels have");
        assert_eq!(channels_have(1_000_000), "1,000,000 channels have");
    }

    #[test]
    fn times() {
        for (unix_s, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_399, "2000-02-28T23:59:59Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (951_868_800, "2000-03-01T00:00:00Z"),
            (1_767_225_599, "2025-12-31T23:59:59Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
        ] {
            assert_eq!(utc(unix_s * 1_000 + 999), text);
        }
    }

    #[test]
    fn every_day_follows_on_the_one_before() {
        let mut before = date(0);
        for day in 1..200_000 {
            let (year, month, day_of_month) = date(day);
            let is_next = (year, month, day_of_month) == (before.0, before.1, before.2 + 1)
                || (day_of_month == 1 && (year, month) == (before.0, before.1 + 1))
                || (year, month, day_of_month) == (before.0 + 1, 1, 1);
            assert!(
                is_next,
                "{before:?}, then {:?}",
                (year, month, day_of_month)
            );
            before = (year, month, day_of_month);
        }
    }
}
