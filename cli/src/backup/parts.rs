//! Stores a backup's frames in numbered parts, and reads them back. No frame spans two parts.

use accord_raft::backup::frame::Frame;
use bytes::Buf as _;
use bytes::Bytes;

use super::catalog::Record;
use super::manifest::Manifest;
use super::manifest::Stored;
use super::target::Target;
use crate::error::Error;

/// The size at which a part ends, before compression. A part is held in memory.
const PART_BYTES: usize = 8 << 20;

/// Appends frames to the parts of a manifest.
pub struct Writer<'a> {
    target: &'a Target,
    pub manifest: Manifest,
    content: Vec<u8>,
}

impl<'a> Writer<'a> {
    pub fn new(target: &'a Target, manifest: Manifest) -> Writer<'a> {
        Writer {
            target,
            manifest,
            content: Vec::new(),
        }
    }

    /// Returns the part and the offset of the frame.
    pub fn append(&mut self, frame: &Frame) -> Result<(u32, u32), Error> {
        let number = |value| u32::try_from(value).expect("a backup is far smaller than 2^32 parts");
        let place = (
            number(self.manifest.parts.len()),
            number(self.content.len()),
        );
        frame.encode(&mut self.content);
        if self.content.len() >= PART_BYTES {
            self.flush()?;
        }
        Ok(place)
    }

    pub fn flush(&mut self) -> Result<(), Error> {
        if !self.content.is_empty() {
            let name = self.manifest.part_name(self.manifest.parts.len());
            self.manifest
                .parts
                .push(Stored::write(self.target, &name, &self.content)?);
            self.content.clear();
        }
        Ok(())
    }
}

/// Returns the checked content of a part.
pub fn read(target: &Target, manifest: &Manifest, part: usize) -> Result<Bytes, Error> {
    let Some(stored) = manifest.parts.get(part) else {
        return Err(target.damaged(
            &Manifest::name(manifest.number),
            "its last segment has no end",
        ));
    };
    stored
        .read(target, &manifest.part_name(part))
        .map(Bytes::from)
}

/// Reads segments.
pub struct Reader<'a> {
    target: &'a Target,
    manifest: &'a Manifest,
    /// The number and the content of the current part.
    current: Option<(usize, Bytes)>,
    rest: Bytes,
}

impl<'a> Reader<'a> {
    pub fn new(target: &'a Target, manifest: &'a Manifest) -> Self {
        Reader {
            target,
            manifest,
            current: None,
            rest: Bytes::new(),
        }
    }

    /// Moves to the frame that follows the record's header.
    pub fn seek(&mut self, record: &Record) -> Result<(), Error> {
        self.open(record.part as usize)?;
        self.rest
            .advance(self.rest.len().min(record.offset as usize));
        match self.next_frame()? == Frame::Header(record.header) {
            true => Ok(()),
            false => Err(self.damaged("a segment is not where the catalog says")),
        }
    }

    pub fn next_frame(&mut self) -> Result<Frame, Error> {
        if self.rest.is_empty() {
            self.open(self.part() + 1)?;
        }
        Frame::take(&mut self.rest).map_err(|error| self.damaged(error))
    }

    pub fn damaged(&self, cause: impl std::fmt::Display) -> Error {
        self.target
            .damaged(&self.manifest.part_name(self.part()), cause)
    }

    fn part(&self) -> usize {
        self.current.as_ref().map_or(0, |(part, _)| *part)
    }

    fn open(&mut self, part: usize) -> Result<(), Error> {
        self.rest = match self.current.take().filter(|(current, _)| *current == part) {
            Some((_, content)) => content,
            None => read(self.target, self.manifest, part)?,
        };
        self.current = Some((part, self.rest.clone()));
        Ok(())
    }
}
