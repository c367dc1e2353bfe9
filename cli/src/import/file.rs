//! Decodes a file into records. The encoding and the format are detected from the content, not from the file
//! name.

use std::fs::File;
use std::io;
use std::io::BufRead as _;
use std::io::BufReader;
use std::io::Cursor;
use std::io::Read;
use std::path::Path;

use super::builder::Builder;
use super::builder::Settings;
use super::csv;
use super::export_file;
use super::export_file::Export;
use super::json;
use super::record::Contents;
use super::record::Location;
use super::record::line_breaks;
use super::workspace;
use crate::error::Error;
use crate::output::note;

/// The maximum size of a file that is held in memory, to be validated before the first write. An export is instead
/// read twice from its file.
pub const FILE_BYTES_MAX: u64 = 1 << 30;
const ZIP_SIGNATURE: &[u8] = b"PK\x03\x04";
const SAVE_AS_UTF8: &str =
    "this is not UTF-8 text; save the file as UTF-8 (in Excel: \"CSV UTF-8\")";

#[expect(clippy::large_enum_variant, reason = "a command has one input")]
pub enum Input {
    Messages(Contents),
    Export(Export),
}

pub fn read(path: &Path, settings: Settings<'_>) -> Result<Input, Error> {
    let unreadable = |error: io::Error| Error::Input(error.to_string());
    let bytes = match path.to_str() {
        Some("-") => read_bytes(io::stdin()),
        _ if path.is_dir() => return workspace::read_folder(path, settings),
        _ => {
            let mut file = BufReader::new(File::open(path).map_err(unreadable)?);
            if export_file::is_export(file.fill_buf().map_err(unreadable)?) && path.is_file() {
                return Export::open(Box::new(file)).map(Input::Export);
            }
            if file.buffer().starts_with(ZIP_SIGNATURE) && path.is_file() {
                return workspace::read_zip(file.into_inner(), settings);
            }
            read_bytes(file)
        }
    };
    parse(bytes.map_err(unreadable)?, settings)
}

fn parse(bytes: Vec<u8>, settings: Settings<'_>) -> Result<Input, Error> {
    let text = decode(bytes)?;
    if export_file::is_export(text.as_bytes()) {
        return Export::open(Box::new(Cursor::new(text))).map(Input::Export);
    }
    // DOS programs end a file with Ctrl-Z.
    let text = text.trim_start_matches('\u{feff}').trim_end_matches('\x1a');
    let mut builder = Builder::new(settings);
    match text.trim_start().chars().next() {
        Some('{' | '[') => json::parse(text, &mut builder)?,
        Some(_) => csv::parse(text, &mut builder)?,
        // `accord tail` prints nothing for an empty channel, but so does a command that has failed.
        None => note("the file is empty"),
    }
    builder.finish().map(Input::Messages)
}

fn read_bytes(source: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if source.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(
            "larger than 1 GiB; pass an export as a UTF-8 file, and import other files in parts, with --after",
        ));
    }
    Ok(bytes)
}

/// Decodes UTF-8 or UTF-16. Legacy code pages are rejected: they cannot be detected reliably, and a wrong
/// guess would be stored permanently.
pub fn decode(bytes: Vec<u8>) -> Result<String, Error> {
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
        Some((valid, _)) => Err(Location::line(line_breaks(valid) + 1)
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
    Location::line(line_breaks(valid) + 1).error(SAVE_AS_UTF8)
}

#[cfg(test)]
mod tests;
