//! Puts a file's records in order, oldest first. APIs and many exports list the newest message first.

use super::number::Number;
use super::record::Record;
use super::report::Remark;
use super::report::Remarks;

/// Two ids may fall by chance.
const FALLING_IDS_MIN: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Rising,
    Falling,
    Mixed,
    /// The keys are missing or equal.
    Unknown,
}

pub fn arrange(records: &mut [Record], is_slack: bool, remarks: &mut Remarks) {
    let by_seq = direction(records.iter().filter_map(|record| record.seq));
    let direction = match (by_seq, by_time(records, remarks)) {
        (Direction::Rising | Direction::Falling, _) => by_seq,
        (_, Direction::Unknown) if have_falling_ids(records) => Direction::Falling,
        (_, by_time) => by_time,
    };
    match direction {
        Direction::Falling => {
            remarks.add(Remark::Reversed, records[0].location);
            records.reverse();
        }
        // Slack's API returns a channel newest first, and its threads oldest first.
        Direction::Mixed if is_slack && records.iter().all(|record| record.seconds().is_some()) => {
            remark_earlier(records, Remark::Sorted, remarks);
            let seconds = |record: &Record| record.seconds().unwrap_or_default();
            records.sort_by(|one, other| seconds(one).total_cmp(&seconds(other)));
        }
        Direction::Mixed => remark_earlier(records, Remark::OutOfOrder, remarks),
        Direction::Rising | Direction::Unknown => {}
    }
}

/// Returns the direction of the times. It tries dates such as 01/02/2024 both ways.
fn by_time(records: &[Record], remarks: &mut Remarks) -> Direction {
    let readable = || {
        records
            .iter()
            .filter_map(|record| record.time)
            .filter(|time| *time != [None; 2])
    };
    let [day_first, month_first] = [0, 1].map(|reading| {
        let is_valid = readable().all(|time| time[reading].is_some());
        is_valid.then(|| direction(readable().filter_map(|time| time[reading])))
    });
    let has = |direction| day_first == Some(direction) || month_first == Some(direction);
    let mut timed = records.iter().filter(|record| record.time.is_some());
    let is_unreadable = readable().count() < 2 && timed.clone().count() >= 2;
    match (has(Direction::Rising), has(Direction::Falling)) {
        (true, false) => Direction::Rising,
        (false, true) => Direction::Falling,
        (false, false) if has(Direction::Mixed) => Direction::Mixed,
        (false, false) if has(Direction::Unknown) && !is_unreadable => Direction::Unknown,
        _ => {
            if let Some(first) = timed.next().filter(|_| !have_falling_ids(records)) {
                remarks.add(Remark::UnknownOrder, first.location);
            }
            Direction::Unknown
        }
    }
}

fn have_falling_ids(records: &[Record]) -> bool {
    let id = |record: &Record| Number::integer(record.id.as_deref()?);
    records.len() >= FALLING_IDS_MIN
        && records.is_sorted_by(|one, next| id(next).is_some() && id(one) > id(next))
}

fn direction<T: PartialOrd>(keys: impl Iterator<Item = T> + Clone) -> Direction {
    match (
        keys.clone().is_sorted(),
        keys.is_sorted_by(|one, next| one >= next),
    ) {
        (true, true) => Direction::Unknown,
        (true, false) => Direction::Rising,
        (false, true) => Direction::Falling,
        (false, false) => Direction::Mixed,
    }
}

/// Remarks on each record whose time is earlier than the previous one.
fn remark_earlier(records: &[Record], remark: Remark, remarks: &mut Remarks) {
    let timed = records.iter().filter(|record| record.seconds().is_some());
    for (one, next) in timed.clone().zip(timed.skip(1)) {
        if next.seconds() < one.seconds() {
            remarks.add(remark, next.location);
        }
    }
}
