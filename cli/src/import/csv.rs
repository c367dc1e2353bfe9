//! Parses CSV with a header row, as spreadsheets save it (RFC 4180, with any common delimiter).
//!
//! This parser is stricter than the `csv` crate, which accepts any input. There, an unclosed quote turns the
//! rest of the file into one message.

use super::builder::Builder;
use super::fields::AUTHOR_NAMES;
use super::fields::Fields;
use super::fields::ID_NAMES;
use super::fields::MESSAGE_NAMES;
use super::fields::REPLY_NAMES;
use super::fields::TIME_NAMES;
use super::fields::is_same_name;
use super::record::Location;
use super::record::line_breaks;
use super::report::Remark;
use crate::error::Error;

const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];
/// The last line on which the header may start. Titles, comments and Excel's `sep=;` may precede it.
const HEADER_ROW_MAX: usize = 20;

pub fn parse(text: &str, builder: &mut Builder<'_>) -> Result<(), Error> {
    let expected = "expected JSON, or CSV with a header row such as: username,message";
    let (header, mut rows) = find_header(text).ok_or_else(|| {
        let first = text.trim_start().lines().next().unwrap_or_default();
        Error::Input(format!("the file begins with \"{first:.60}\"; {expected}"))
    })?;
    for names in [
        MESSAGE_NAMES,
        AUTHOR_NAMES,
        TIME_NAMES,
        ID_NAMES,
        REPLY_NAMES,
    ] {
        header.check_unique(names)?;
    }
    let width = header.width();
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
        if row.cells.len() < width {
            builder.contents.remarks.add(Remark::ShortRow, row.location);
        }
        builder.add(row.location, &Cells(&header, &row))?;
    }
    Ok(())
}

/// The header and a row.
struct Cells<'a>(&'a Row, &'a Row);

impl Cells<'_> {
    fn named(&self, names: &[&str]) -> impl Iterator<Item = &str> {
        let Cells(header, row) = self;
        let cell = |name: &&str| row.cells.get(header.column(&[name])?);
        names.iter().filter_map(cell).map(String::as_str)
    }
}

impl Fields for Cells<'_> {
    fn text(&self, names: &[&str]) -> Result<Option<String>, String> {
        let cell = match names == MESSAGE_NAMES {
            true => self.named(names).next(),
            false => self
                .named(names)
                .map(str::trim)
                .min_by_key(|cell| cell.is_empty()),
        };
        Ok(cell.map(str::to_owned))
    }

    fn has(&self, names: &[&str]) -> bool {
        self.named(names)
            .any(|cell| !matches!(cell.trim(), "" | "[]"))
    }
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
        let location = Location::line(self.line);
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
        let location = Location::line(self.line);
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
