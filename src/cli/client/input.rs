//! Input that several commands share: the author, JSON arguments, and text from standard input.

use std::io;
use std::io::BufRead as _;
use std::io::IsTerminal as _;
use std::io::Read as _;

use serde_json::value::RawValue;

use super::error::Error;
use super::output::note;
use crate::cli::probe::token_from_environment;

/// Limits how much of an endless input is read. The cluster enforces its own, far lower limit.
const INPUT_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, clap::Args)]
pub struct Author {
    /// The author [default: the token's user, or else $USER]
    #[arg(long, env = "ACCORD_USER", value_name = "NAME")]
    user: Option<String>,
}

pub enum Unit {
    Line,
    All,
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

/// Reads text and strips the final line break. Returns `None` at the end of the input.
pub async fn read(unit: Unit) -> Result<Option<String>, Error> {
    let text = with_stdin(move |stdin| {
        let mut input = stdin.take(INPUT_BYTES_MAX);
        let mut text = String::new();
        match unit {
            Unit::Line => input.read_line(&mut text)?,
            Unit::All => input.read_to_string(&mut text)?,
        };
        match input.limit() {
            0 => Err(io::Error::other("too long for a message")),
            _ => Ok(text),
        }
    });
    let text = text.await?;
    let content = text
        .trim_start_matches('\u{feff}')
        .trim_end_matches(['\r', '\n']);
    Ok((!text.is_empty()).then(|| content.to_owned()))
}

/// Reads on another thread, so that the runtime notices when a node closes an idle connection.
pub async fn with_stdin<T: Send + 'static>(
    read: impl FnOnce(io::StdinLock<'static>) -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let reading = tokio::task::spawn_blocking(move || read(io::stdin().lock()));
    let result = reading.await.map_err(io::Error::other)?;
    result.map_err(|error| Error::Input(format!("standard input: {error}")))
}
