//! The simulation's acknowledged mark: a number stored with the simulated disk.

use std::io;
use std::path::Path;

use crate::sim::{self, Disk};

/// The file name of the real mark.
pub const NAME: &str = "acknowledged";

pub struct Mark(Disk);

/// The result of reading the mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MarkState {
    Missing,
    #[expect(dead_code, reason = "a simulated mark is never damaged")]
    Unreadable,
    /// All writes up to this sequence number were acknowledged.
    Upto(u64),
}

pub fn find(dir: &Path) -> io::Result<MarkState> {
    Ok(disk(dir)?
        .mark()
        .map_or(MarkState::Missing, MarkState::Upto))
}

/// Creates the mark of a new store, with sequence number 0.
pub fn create(dir: &Path) -> io::Result<()> {
    disk(dir)?.set_mark(0);
    Ok(())
}

impl Mark {
    pub fn open(dir: &Path, sequence: u64) -> io::Result<Self> {
        let mark = Self(disk(dir)?);
        mark.write(sequence);
        Ok(mark)
    }

    /// A simulated mark is never damaged, so nothing discards it.
    pub fn detach(_: &Path) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Records that all writes up to `sequence` are durable.
    pub fn write(&self, sequence: u64) {
        self.0.set_mark(sequence);
    }

    pub fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    pub fn renew(&self) -> io::Result<()> {
        Ok(())
    }
}

fn disk(dir: &Path) -> io::Result<Disk> {
    sim::mounted(dir).ok_or_else(|| io::ErrorKind::NotFound.into())
}
