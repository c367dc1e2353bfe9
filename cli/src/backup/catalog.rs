//! The catalog of one backup: where each of its segments begins.

use accord_raft::backup::frame::HEADER_BYTES;
use accord_raft::backup::frame::Header;
use bytes::Buf as _;
use bytes::BufMut as _;

use super::manifest::Manifest;
use super::manifest::Stored;
use super::target::Target;
use crate::error::Error;

const RECORD_BYTES: usize = HEADER_BYTES + 4 + 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    pub header: Header,
    /// The part, and the offset in its decompressed content, of the segment's header frame.
    pub part: u32,
    pub offset: u32,
}

impl Record {
    /// Whether the segment lacks entries since the previous backup.
    pub fn has_gap(&self) -> bool {
        !self.header.has_entries && !self.header.is_deleted
    }
}

pub fn write(target: &Target, manifest: &Manifest, records: &[Record]) -> Result<Stored, Error> {
    let mut content = Vec::with_capacity(records.len() * RECORD_BYTES);
    for record in records {
        record.header.encode(&mut content);
        content.put_u32_le(record.part);
        content.put_u32_le(record.offset);
    }
    Stored::write(target, &manifest.catalog_name(), &content)
}

/// Returns the records in the order of their segments.
pub fn read(target: &Target, manifest: &Manifest) -> Result<Vec<Record>, Error> {
    let name = manifest.catalog_name();
    let content = manifest.catalog.read(target, &name)?;
    let decode = |record: &[u8]| {
        let (header, mut place) = record.split_at_checked(HEADER_BYTES)?;
        let record = Record {
            header: Header::decode(header).ok()?,
            part: place.try_get_u32_le().ok()?,
            offset: place.try_get_u32_le().ok()?,
        };
        ((record.part as usize) < manifest.parts.len()).then_some(record)
    };
    let records: Option<Vec<Record>> = content.chunks(RECORD_BYTES).map(decode).collect();
    records.ok_or_else(|| target.damaged(&name, "a record is malformed"))
}
