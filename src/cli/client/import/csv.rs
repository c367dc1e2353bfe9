//! Parses CSV with a header row, as spreadsheets save it (RFC 4180, with any common delimiter).
//!
//! This parser is stricter than the `csv` crate, which accepts any input. There, an unclosed quote turns the
//! rest of the file into one message.

use super::record::AUTHOR_NAMES;
use super::record::Contents;
use super::record::Location;
use super::record::MESSAGE_NAMES;
use super::record::is_same_name;
use super::record::line_breaks;
use crate::cli::client::error::Error;

const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];
/// The last line on which the header may start. Titles, comments and Excel's `sep=;` may precede it.
const HEADER_ROW_MAX: usize = 20;

pub fn parse(text: &str, contents: &mut Contents<'_>) -> Result<(), Error> {
    let expected = "expected JSON, or CSV with a header row such as: username,message";
    let (header, mut rows) = find_header(text).ok_or_else(|| {
        let first = text.trim_start().lines().next().unwrap_or_default();
        Error::Input(format!("the file begins with \"{first:.60}\"; {expected}"))
    })?;
    header.check_unique(MESSAGE_NAMES)?;
    header.check_unique(AUTHOR_NAMES)?;
    let (width, message_column) = (header.width(), header.column(MESSAGE_NAMES));
    while let Some(row) = rows.next_row()? {
        // Concatenated files repeat their header.
        if row.width() == 0 || row.cells == header.cells {
            continue;
        }
        if row.width() > width {
            let (found, delimiter) = (row.width(), rows.delimiter);
            return Err(row.location.error(format!(
                "{found} fields, but the header has {width}; put text with {delimiter:?} in double quotes"
            )));
        }
        contents.add(row.location, None, |names| {
            let column = header.column(names);
            let cell = column.and_then(|column| row.cells.get(column));
            let keeps_spaces = column == message_column;
            Ok(cell.map(|cell| {
                if keeps_spaces {
                    cell.clone()
                } else {
                    cell.trim().to_owned()
                }
            }))
        })?;
    }
    Ok(())
}

/// Returns the header and the rows below it. The header is the first row with a message column and an author
/// column, or else the first with a message column.
fn find_header(text: &str) -> Option<(Row, Rows<'_>)> {
    let mut candidates = Vec::new();
    for delimiter in DELIMITERS {
        let mut rows = Rows {
            rest: text,
            line: 1,
            delimiter,
        };
        while rows.line <= HEADER_ROW_MAX
            && let Ok(Some(row)) = rows.next_row()
        {
            if row.column(MESSAGE_NAMES).is_some() {
                candidates.push((row, rows.clone()));
            }
        }
    }
    candidates
        .into_iter()
        .min_by_key(|(row, rows)| (row.column(AUTHOR_NAMES).is_none(), rows.line))
}

struct Row {
    location: Location,
    cells: Vec<String>,
}

impl Row {
    /// Returns the number of cells, ignoring the trailing empty ones that spreadsheets add.
    fn width(&self) -> usize {
        self.cells
            .iter()
            .rposition(|cell| !cell.trim().is_empty())
            .map_or(0, |last| last + 1)
    }

    fn column(&self, names: &[&str]) -> Option<usize> {
        names
            .iter()
            .find_map(|name| self.cells.iter().position(|cell| is_same_name(cell, name)))
    }

    fn check_unique(&self, names: &[&str]) -> Result<(), Error> {
        if let Some(column) = self.column(names)
            && let [name, later @ ..] = &self.cells[column..]
            && later.iter().any(|other| is_same_name(name, other))
        {
            return Err(self
                .location
                .error(format!("two columns are called \"{name}\"")));
        }
        Ok(())
    }
}

#[derive(Clone)]
struct Rows<'a> {
    rest: &'a str,
    line: usize,
    delimiter: char,
}

impl Rows<'_> {
    fn next_row(&mut self) -> Result<Option<Row>, Error> {
        self.skip('\u{feff}');
        if self.rest.is_empty() {
            return Ok(None);
        }
        let location = Location::Line(self.line);
        let mut cells = vec![self.cell()?];
        while self.skip(self.delimiter) {
            cells.push(self.cell()?);
        }
        self.skip('\r');
        self.skip('\n');
        self.line += 1;
        Ok(Some(Row { location, cells }))
    }

    fn cell(&mut self) -> Result<String, Error> {
        self.rest = self.rest.trim_start_matches(' ');
        if !self.skip('"') {
            return Ok(self.unquoted().to_owned());
        }
        let location = Location::Line(self.line);
        let mut text = String::new();
        loop {
            let (part, rest) = self
                .rest
                .split_once('"')
                .ok_or_else(|| location.error("a double quote is never closed"))?;
            text.push_str(part);
            self.rest = rest;
            if !self.skip('"') {
                break;
            }
            text.push('"');
        }
        if !self.unquoted().is_empty() {
            return Err(location.error(
                "text follows a closing quote; quote the whole field, and double the quotes in it",
            ));
        }
        self.line += line_breaks(&text);
        Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
    }

    /// Consumes the text up to the end of the cell, and returns it trimmed.
    fn unquoted(&mut self) -> &str {
        let end = self
            .rest
            .find([self.delimiter, '\r', '\n'])
            .unwrap_or(self.rest.len());
        let (text, rest) = self.rest.split_at(end);
        self.rest = rest;
        text.trim()
    }

    fn skip(&mut self, char: char) -> bool {
        let rest = self.rest.strip_prefix(char);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }
}
