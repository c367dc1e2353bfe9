//! Input that several commands share: the author, JSON arguments, and text from standard input.

use std::io;
use std::io::BufRead as _;
use std::io::IsTerminal as _;
use std::io::Read as _;

use serde_json::value::RawValue;

use super::error::Error;
use super::output::note;
use crate::secrets::token_from_environment;

/// The text argument that selects standard input.
pub const STDIN: &str = "-";
/// Limits how much of an endless input is read. It exceeds the highest `message_bytes_max` that a cluster can have.
const TEXT_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, clap::Args)]
pub struct Author {
    /// The author [default: the token's user, or else $USER]
    #[arg(long, env = "ACCORD_USER", value_name = "NAME")]
    user: Option<String>,
}

impl Author {
    /// Returns the name to send, or `None` if the token names the author.
    pub fn name(&self) -> Result<Option<String>, Error> {
        if self.user.is_some() || token_from_environment().is_some() {
            return Ok(self.user.clone());
        }
        let missing = |_| Error::Input("specify the author with --user".to_owned());
        std::env::var("USER").map(Some).map_err(missing)
    }
}

pub fn parse_object(text: &str) -> Result<Box<RawValue>, String> {
    match serde_json::from_str::<Box<RawValue>>(text) {
        Ok(object) if object.get().starts_with('{') => Ok(object),
        Ok(_) => Err(r#"expected a JSON object such as {"kind":"alert"}"#.to_owned()),
        Err(error) => Err(format!("invalid JSON: {error}")),
    }
}

/// Parses a JSON object, or `null`, which removes a field.
pub fn parse_object_or_null(text: &str) -> Result<Box<RawValue>, String> {
    match text {
        "null" => Ok(RawValue::NULL.to_owned()),
        _ => parse_object(text),
    }
}

/// Tells a user at a terminal that the command waits for text.
pub fn prompt() {
    if io::stdin().is_terminal() {
        note("type the text; Ctrl-D ends it");
    }
}

/// Reads all of standard input as the text of one message.
pub async fn read_all() -> Result<String, Error> {
    let bytes = with_stdin(|stdin| {
        let mut bytes = Vec::new();
        stdin.take(TEXT_BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(bytes)
    });
    parse_text(&bytes.await?).map_err(|error| error.context("standard input"))
}

/// Reads a line, or returns `None` at the end of the input. The rest of a line that is too long is skipped, and
/// [`parse_text`] rejects its beginning.
pub async fn read_line() -> Result<Option<Vec<u8>>, Error> {
    let line = with_stdin(|mut stdin| {
        let mut bytes = Vec::new();
        let mut limited = stdin.by_ref().take(TEXT_BYTES_MAX);
        limited.read_until(b'\n', &mut bytes)?;
        if limited.limit() == 0 && !bytes.ends_with(b"\n") {
            stdin.skip_until(b'\n')?;
        }
        Ok((!bytes.is_empty()).then_some(bytes))
    });
    line.await
}

/// Decodes input, without a byte order mark and final line breaks.
pub fn parse_text(bytes: &[u8]) -> Result<String, Error> {
    if bytes.len() as u64 >= TEXT_BYTES_MAX {
        return Err(Error::Input("too long for a message".to_owned()));
    }
    let text = std::str::from_utf8(bytes).map_err(|error| {
        Error::Input(format!("invalid UTF-8 at byte {}", error.valid_up_to() + 1))
    })?;
    let text = text.trim_start_matches('\u{feff}');
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

/// Reads on another thread, so that the runtime notices when a node closes an idle connection.
pub async fn with_stdin<T: Send + 'static>(
    read: impl FnOnce(io::StdinLock<'static>) -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let reading = accord_raft::blocking(move || read(io::stdin().lock()));
    let result = reading.await.map_err(io::Error::other)?;
    result.map_err(|error| Error::Input(format!("standard input: {error}")))
}
