//! Prints the commands' output. Untrusted text is escaped here, so that it cannot control the terminal.

use std::io;
use std::io::IsTerminal as _;
use std::io::Write as _;

use rustix::event::PollFd;
use rustix::event::PollFlags;
use rustix::event::Timespec;
use rustix::event::poll;
use serde::Serialize;

use super::error::Error;

/// Moves the cursor to the start of the line and erases the line.
pub const CLEAR_LINE: &str = "\r\x1b[K";

#[derive(Clone, Copy)]
pub struct Output {
    pub is_json: bool,
}

impl Output {
    /// Prints a result as one line of JSON, or as `text`, which the caller has made [`printable`].
    pub fn print(self, value: &impl Serialize, text: impl FnOnce() -> String) -> Result<(), Error> {
        let line = match self.is_json {
            // JSON allows DEL and the C1 controls unescaped.
            true => printable(&serde_json::to_string(value)?),
            false => text(),
        };
        self.write(&(line + "\n"))
    }

    /// Writes printable text at once, even if it does not end a line.
    pub fn write(self, text: &str) -> Result<(), Error> {
        let mut stdout = io::stdout();
        let written = stdout.write_all(text.as_bytes());
        written
            .and_then(|()| stdout.flush())
            .map_err(|error| match error.kind() {
                io::ErrorKind::BrokenPipe => Error::OutputClosed,
                _ => Error::Io(error).context("cannot write the output"),
            })
    }

    /// Fails if the pipe is closed, without writing to it.
    pub fn check_open(self) -> Result<(), Error> {
        let stdout = io::stdout();
        // `poll` reports errors and hang-ups even with an empty event mask.
        let mut watched = [PollFd::new(&stdout, PollFlags::empty())];
        match poll(&mut watched, Some(&Timespec::default())) {
            Ok(1) => Err(Error::OutputClosed),
            _ => Ok(()),
        }
    }
}

/// Prints a line on standard error, replacing any progress line.
pub fn note(text: &str) {
    let clear = if can_redraw() { CLEAR_LINE } else { "" };
    // There is no other place to report this failure.
    let _ = writeln!(io::stderr(), "{clear}accord: {}", printable(text));
}

pub fn can_redraw() -> bool {
    io::stderr().is_terminal() && std::env::var_os("TERM").is_some_and(|term| term != "dumb")
}

/// Replaces control characters, line separators and bidirectional overrides with JSON escapes.
pub fn printable(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for char in text.chars() {
        if char.is_control() || matches!(char, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            safe.push_str(&format!("\\u{:04x}", u32::from(char)));
        } else {
            safe.push(char);
        }
    }
    safe
}

/// Formats a count with a regular noun.
pub fn counted(count: u64, noun: &str) -> String {
    match count {
        1 => format!("1 {noun}"),
        _ => format!("{count} {noun}s"),
    }
}

/// Formats aligned columns. Put free text in the last column, where wide characters cannot break the
/// alignment.
pub fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let mut lines = vec![header.map(str::to_owned)];
    lines.extend(rows.map(|row| row.map(|cell| printable(&cell))));
    let widths: [usize; N] = std::array::from_fn(|column| {
        lines
            .iter()
            .map(|line| line[column].chars().count())
            .max()
            .unwrap_or(0)
    });
    let align = |line: &[String; N]| {
        let cells = line
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:width$}  "));
        cells.collect::<String>().trim_end().to_owned()
    };
    lines.iter().map(align).collect::<Vec<_>>().join("\n")
}
