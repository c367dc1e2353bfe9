//! Buffers the lines of an export on their way to standard output.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::value::RawValue;

use crate::error::Error;
use crate::output::Output;
use crate::output::printable;

const BUFFER_BYTES: usize = 64 << 10;

/// A server, a channel or a member, with every field that the node reports.
pub type Object = BTreeMap<String, Box<RawValue>>;

#[derive(Default)]
pub struct Lines {
    buffer: String,
    count: u64,
}

#[derive(Serialize)]
struct Typed<'a, T> {
    #[serde(rename = "type")]
    kind: &'a str,
    #[serde(flatten)]
    fields: &'a T,
}

impl Lines {
    /// Adds a JSON object that is on one line.
    pub fn add(&mut self, json: &str) -> Result<(), Error> {
        self.buffer += &printable(json);
        self.buffer.push('\n');
        self.count += 1;
        match self.buffer.len() >= BUFFER_BYTES {
            true => self.flush(),
            false => Ok(()),
        }
    }

    pub fn add_object(&mut self, kind: &str, fields: &impl Serialize) -> Result<(), Error> {
        self.add(&serde_json::to_string(&Typed { kind, fields })?)
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn flush(&mut self) -> Result<(), Error> {
        Output { is_json: true }.write(&self.buffer)?;
        self.buffer.clear();
        Ok(())
    }
}
