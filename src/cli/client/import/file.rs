//! Decodes a file into records. The encoding and the format are detected from the content, not from the file
//! name.

use std::fs::File;
use std::io;
use std::io::Read;
use std::path::Path;

use super::csv;
use super::json;
use super::record::Contents;
use super::record::Location;
use super::record::Record;
use super::record::line_breaks;
use super::slack;
use super::time;
use crate::cli::client::error::Error;

/// The maximum file size. The file is held in memory, because it is validated completely before the first
/// write.
const FILE_BYTES_MAX: u64 = 1 << 30;
const SAVE_AS_UTF8: &str =
    "this is not UTF-8 text; save the file as UTF-8 (in Excel: \"CSV UTF-8\")";

pub fn read<'a>(
    path: &Path,
    default_user: Option<&'a str>,
    keeps_times: bool,
) -> Result<Contents<'a>, Error> {
    let bytes = read_bytes(path).map_err(|error| Error::Input(error.to_string()))?;
    let text = decode(bytes)?;
    // DOS programs end a file with Ctrl-Z.
    let text = text.trim_start_matches('\u{feff}').trim_end_matches('\x1a');
    let mut contents = Contents {
        default_user,
        keeps_times,
        ..Contents::default()
    };
    match text.trim_start().chars().next() {
        Some('{' | '[') => json::parse(text, &mut contents)?,
        Some(_) => csv::parse(text, &mut contents)?,
        // The export of an empty channel.
        None => {}
    }
    if is_newest_first(&contents.records) {
        contents.records.reverse();
    }
    slack::convert(&mut contents.records);
    time::check_order(&contents.records)?;
    Ok(contents)
}

/// Detects the order of `GET …/messages`, of Slack's API, and of any file whose times are kept.
fn is_newest_first(records: &[Record]) -> bool {
    let falls = |key: fn(&Record) -> Option<u64>| {
        records.is_sorted_by(|one, next| key(next).is_some() && key(one) >= key(next))
            && records.first().and_then(key) > records.last().and_then(key)
    };
    records.is_sorted_by(|one, next| next.seq.is_some() && one.seq > next.seq)
        || falls(|record| Some(record.slack.as_ref()?.micros))
        || falls(|record| record.timestamp)
}

fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let source: Box<dyn Read> = match path.to_str() {
        Some("-") => Box::new(io::stdin()),
        _ => Box::new(File::open(path)?),
    };
    let mut bytes = Vec::new();
    if source.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(
            "larger than 1 GiB; import it in parts, with --after",
        ));
    }
    Ok(bytes)
}

/// Decodes UTF-8 or UTF-16. Legacy code pages are rejected: they cannot be detected reliably, and a wrong
/// guess would be stored permanently.
fn decode(bytes: Vec<u8>) -> Result<String, Error> {
    let text = match bytes.as_slice() {
        [b'P', b'K', 3, 4, ..] | [0x1f, 0x8b, ..] | [0xd0, 0xcf, 0x11, 0xe0, ..] => {
            let cause = "this is an archive or a workbook; unpack it, or save it as CSV";
            return Err(Error::Input(cause.to_owned()));
        }
        [0xff, 0xfe, ..] | [_, 0, ..] => decode_utf16(&bytes, u16::from_le_bytes)?,
        [0xfe, 0xff, ..] | [0, _, ..] => decode_utf16(&bytes, u16::from_be_bytes)?,
        _ => String::from_utf8(bytes).map_err(|error| {
            let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            undecodable_after(&String::from_utf8_lossy(valid))
        })?,
    };
    match text.split_once('\0') {
        Some((valid, _)) => Err(Location::Line(line_breaks(valid) + 1)
            .error("found a NUL character, so this is not a text file")),
        None => Ok(text),
    }
}

/// Decodes UTF-16, which Windows PowerShell's `>` and Excel's "Unicode text" produce.
fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, Error> {
    let (pairs, rest) = bytes.as_chunks();
    let mut text = String::with_capacity(pairs.len());
    for char in char::decode_utf16(pairs.iter().copied().map(unit)) {
        text.push(char.map_err(|_| undecodable_after(&text))?);
    }
    match rest {
        [] => Ok(text),
        _ => Err(undecodable_after(&text)),
    }
}

fn undecodable_after(valid: &str) -> Error {
    Location::Line(line_breaks(valid) + 1).error(SAVE_AS_UTF8)
}
