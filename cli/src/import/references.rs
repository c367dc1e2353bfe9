//! Links replies to their parents, and thread replies to their roots.
//!
//! Spreadsheets and pandas rewrite ids as numbers. An id that has kept its value, such as `12.0` for `12`, still
//! finds its message. One that has lost digits fails the import, because it may now name another message.

use std::cell::OnceCell;
use std::collections::HashMap;

use super::number::Number;
use super::record::Record;
use super::report::Remark;
use super::report::Remarks;
use crate::error::Error;

/// The significant digits that a spreadsheet keeps.
const SPREADSHEET_DIGITS: i32 = 15;
/// A spreadsheet shows smaller numbers with all their digits.
const ROUNDED_MIN: f64 = 1e9;
const ADVICE: &str = "export the file again with the ids as text (in pandas: dtype=str), or remove the replies' field";

struct Ids<'a> {
    records: &'a [Record],
    by_text: HashMap<&'a str, Vec<usize>>,
    /// Built at the first reference that matches no text.
    numeric: OnceCell<NumericIds>,
}

#[derive(Default)]
struct NumericIds {
    by_value: HashMap<(String, i32), Vec<usize>>,
    /// The value, the number of decimals and the record of each id, in order of value.
    sorted: Vec<(f64, i32, usize)>,
}

/// Sets `parent` and `root` of records that are in their final order.
pub fn link(records: &mut [Record], remarks: &mut Remarks) -> Result<(), Error> {
    let ids = Ids::new(records, remarks);
    let parents = (0..records.len()).map(|index| ids.parent(index, remarks));
    let parents: Vec<_> = parents.collect::<Result<_, _>>()?;
    let mut roots = HashMap::new();
    for (index, (record, parent)) in records.iter_mut().zip(parents).enumerate() {
        record.parent = parent;
        record.root = record.thread.and_then(|seq| roots.get(&seq).copied());
        if record.thread.is_some() && record.root.is_none() {
            remarks.add(Remark::UnknownRoot, record.location);
        }
        if let (Some(seq), None) = (record.seq, record.thread) {
            roots.insert(seq, index);
        }
    }
    link_slack_threads(records);
    Ok(())
}

/// Puts Slack's replies into threads. The first reply replaces a missing root, so that the thread stays together.
fn link_slack_threads(records: &mut [Record]) {
    let mut first_replies = HashMap::new();
    for index in 0..records.len() {
        let record = &records[index];
        if record.is_in_slack_thread {
            let root = match record.parent {
                Some(parent) => records[parent].root.unwrap_or(parent),
                None => *first_replies
                    .entry(record.reply_to.clone())
                    .or_insert(index),
            };
            records[index].root = (root != index).then_some(root);
        }
    }
}

impl<'a> Ids<'a> {
    fn new(records: &'a [Record], remarks: &mut Remarks) -> Ids<'a> {
        let mut by_text: HashMap<_, Vec<_>> = HashMap::new();
        for (index, record) in records.iter().enumerate() {
            let Some(id) = &record.id else { continue };
            let same = by_text.entry(id.as_str()).or_default();
            if !same.is_empty() {
                remarks.add(Remark::RepeatedId, record.location);
            }
            same.push(index);
        }
        Ids {
            records,
            by_text,
            numeric: OnceCell::new(),
        }
    }

    fn parent(&self, index: usize, remarks: &mut Remarks) -> Result<Option<usize>, Error> {
        let record = &self.records[index];
        let Some(id) = &record.reply_to else {
            return Ok(None);
        };
        let failed = |cause| {
            record
                .location
                .error(format!("the reply's id \"{id:.40}\" {cause}"))
        };
        let found = self
            .find(id)
            .map_err(|cause| failed(format!("{cause}; {ADVICE}")))?;
        // Concatenated files may use an id again.
        let earlier = found[..found.partition_point(|other| *other < index)].last();
        match (earlier, found.first()) {
            (Some(parent), _) => return Ok(Some(*parent)),
            // In Slack, the root of a thread names itself.
            (None, Some(own)) if *own == index => {}
            (None, Some(later)) if !record.is_from_app => {
                return Err(failed(format!(
                    "names a later message, {}; sort the file with the oldest message first",
                    self.records[*later].location
                )));
            }
            (None, _) if record.is_in_slack_thread => {
                remarks.add(Remark::SlackRoot, record.location)
            }
            (None, _) => remarks.add(Remark::UnknownParent, record.location),
        }
        Ok(None)
    }

    /// Returns the records that have this id, in order.
    fn find(&self, id: &str) -> Result<&[usize], String> {
        let readings = Number::readings(id);
        if readings.iter().any(|number| number.decimals < 0) {
            return Err("has lost digits".to_owned());
        }
        let found = match self.by_text.get(id) {
            Some(found) => found,
            None => self.find_by_value(&readings)?,
        };
        let content = |index: &usize| {
            (
                &self.records[*index].username,
                &self.records[*index].message,
            )
        };
        match found {
            [one, .., other]
                if content(one) != content(other)
                    && readings.iter().any(|number| number.to_f64() >= ROUNDED_MIN) =>
            {
                Err(self.ambiguity(*one, *other))
            }
            _ => Ok(found),
        }
    }

    fn find_by_value(&self, readings: &[Number]) -> Result<&[usize], String> {
        if readings.is_empty() {
            return Ok(&[]);
        }
        let numeric = self.numeric.get_or_init(|| NumericIds::new(self.records));
        let matches = readings
            .iter()
            .filter_map(|number| numeric.by_value.get(&number.value()));
        let matches: Vec<_> = matches.collect();
        let Some(found) = matches.first() else {
            return match readings
                .iter()
                .find_map(|number| numeric.original_of(number))
            {
                Some(index) => Err(format!(
                    "looks like the id of {} with lost digits",
                    self.records[index].location
                )),
                None => Ok(&[]),
            };
        };
        let mut all = matches.iter().copied().flatten();
        match all.find(|other| self.records[**other].id != self.records[found[0]].id) {
            Some(other) => Err(self.ambiguity(found[0], *other)),
            None => Ok(found),
        }
    }

    fn ambiguity(&self, one: usize, other: usize) -> String {
        let (one, other) = (self.records[one].location, self.records[other].location);
        format!("matches both {one} and {other}, so the ids may have lost digits")
    }
}

impl NumericIds {
    fn new(records: &[Record]) -> NumericIds {
        let mut ids = NumericIds::default();
        for (index, record) in records.iter().enumerate() {
            for number in Number::readings(record.id.as_deref().unwrap_or_default()) {
                ids.by_value.entry(number.value()).or_default().push(index);
                ids.sorted.push((number.to_f64(), number.decimals, index));
            }
        }
        ids.sorted.sort_by(|one, other| one.0.total_cmp(&other.0));
        ids
    }

    /// Returns a record whose id equals `number` if one of the two is rounded.
    fn original_of(&self, number: &Number) -> Option<usize> {
        let value = number.to_f64();
        let spreadsheet_error = value * 10_f64.powi(1 - SPREADSHEET_DIGITS);
        let is_rounding = |(id, decimals, _): &&(f64, i32, usize)| {
            let error = match (number.decimals.min(*decimals), *decimals == number.decimals) {
                (0, true) => spreadsheet_error,
                // Both have all their decimals, as Slack's ids do.
                (_, true) => 0.0,
                (fewer, false) => spreadsheet_error.max(10_f64.powi(-fewer)),
            };
            value >= ROUNDED_MIN && (id - value).abs() < error
        };
        let next = self.sorted.partition_point(|(id, ..)| *id < value);
        let mut neighbours = self.sorted.iter().skip(next.saturating_sub(1)).take(2);
        neighbours.find(is_rounding).map(|(.., index)| *index)
    }
}
