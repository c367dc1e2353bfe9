//! The manifest of one backup, and the compressed files that it lists.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::io::Read as _;
use std::io::Write as _;

use data_encoding::HEXLOWER;
use lz4_flex::frame::BlockSize;
use lz4_flex::frame::FrameDecoder;
use lz4_flex::frame::FrameEncoder;
use lz4_flex::frame::FrameInfo;
use ring::digest;
use serde::Deserialize;
use serde::Serialize;
use serde_json::value::RawValue;

use super::target::Target;
use crate::error::Error;
use crate::output::counted;
use crate::output::printable;

pub const FORMAT: u32 = 1;
/// The format of a backup that lacks channels. A program that would not notice them refuses it.
const FORMAT_INCOMPLETE: u32 = 2;
/// The maximum number of unreadable channels that a manifest names. Every command reads all manifests.
const REASONS_MAX: usize = 20;

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Manifest {
    pub format: u32,
    /// Backups are numbered consecutively from 1.
    pub number: u64,
    /// Tells the folders of concurrent attempts apart.
    pub id: uuid::Uuid,
    pub cluster: String,
    pub cluster_id: String,
    pub era: String,
    pub feature_level: u32,
    /// The cluster's time before the first read, in Unix milliseconds.
    pub began: u64,
    /// The cluster's time after the last read.
    pub ended: u64,
    /// Whether a restore needs no earlier backup.
    pub full: bool,
    /// Whether it has every entry since the previous backup, so that all channels can reach the time between them.
    pub continuous: bool,
    /// The number of groups ever created.
    pub groups: u64,
    pub catalog: Stored,
    pub parts: Vec<Stored>,
    /// The groups that could not be read.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unreadable: BTreeSet<u64>,
    /// The names of the first of them, each with the cause.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reasons: Vec<String>,
}

/// The size and checksum of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Stored {
    pub bytes: u64,
    sha256: String,
}

/// The content of a manifest's file.
#[derive(Deserialize, Serialize)]
struct Envelope<'a> {
    sha256: String,
    #[serde(borrow)]
    backup: &'a RawValue,
}

impl Manifest {
    pub fn name(number: u64) -> String {
        format!("{number:08}.json")
    }

    /// Returns the number in the name of a manifest.
    pub fn number_of(name: &str) -> Option<u64> {
        let number = name.strip_suffix(".json")?.parse().ok()?;
        (Manifest::name(number) == name).then_some(number)
    }

    pub fn folder(&self) -> String {
        format!("{:08}-{}", self.number, self.id.simple())
    }

    /// Returns the number in the name of a backup's folder.
    pub fn number_of_folder(name: &str) -> Option<u64> {
        let (number, id) = name.split_once('-')?;
        let owner = Manifest {
            number: number.parse().ok()?,
            id: id.parse().ok()?,
            ..Manifest::default()
        };
        (owner.folder() == name).then_some(owner.number)
    }

    pub fn catalog_name(&self) -> String {
        format!("{}/catalog.lz4", self.folder())
    }

    pub fn part_name(&self, part: usize) -> String {
        format!("{}/{part:06}.lz4", self.folder())
    }

    /// Lists the catalog and the parts.
    pub fn files(&self) -> impl Iterator<Item = (String, &Stored)> {
        let parts = self.parts.iter().enumerate();
        let parts = parts.map(|(part, stored)| (self.part_name(part), stored));
        std::iter::once((self.catalog_name(), &self.catalog)).chain(parts)
    }

    pub fn bytes(&self) -> u64 {
        self.parts
            .iter()
            .chain([&self.catalog])
            .map(|stored| stored.bytes)
            .sum()
    }

    pub fn is_complete(&self) -> bool {
        self.unreadable.is_empty()
    }

    /// Records the groups that could not be read, with the reasons.
    pub fn set_unreadable(&mut self, reasons: BTreeMap<u64, String>) {
        self.unreadable = reasons.keys().copied().collect();
        self.reasons = reasons.into_values().take(REASONS_MAX).collect();
        if !self.is_complete() {
            self.format = FORMAT_INCOMPLETE;
        }
    }

    /// Names the channels that an incomplete backup lacks.
    pub fn unreadable_text(&self) -> String {
        let count = counted(self.unreadable.len() as u64, "channel");
        let mut text = format!("{count}: {}", self.reasons.join("; "));
        if let more @ 1.. = self.unreadable.len().saturating_sub(self.reasons.len()) {
            text += &format!("; and {more} more");
        }
        printable(&format!("Backup {} lacks {text}.", self.number))
    }

    /// Checks that the files exist and have their sizes, without reading them.
    pub fn check_sizes(&self, target: &Target) -> Result<(), Error> {
        let sizes = target.sizes(&self.folder())?;
        self.files().try_for_each(|(name, stored)| {
            let size = sizes.get(&name).ok_or_else(|| target.missing(&name))?;
            stored.check_size(target, &name, *size)
        })
    }

    pub fn read(target: &Target, number: u64) -> Result<Manifest, Error> {
        #[derive(Deserialize)]
        struct Version {
            format: u32,
        }
        let name = Manifest::name(number);
        let (bytes, damaged) = (target.read(&name)?, |cause| target.damaged(&name, cause));
        let envelope: Envelope<'_> = serde_json::from_slice(&bytes).map_err(damaged)?;
        let text = envelope.backup.get();
        if sha256(text.as_bytes()) != envelope.sha256 {
            return Err(target.damaged(&name, "its checksum does not match"));
        }
        let Version { format } = serde_json::from_str(text).map_err(damaged)?;
        if !(FORMAT..=FORMAT_INCOMPLETE).contains(&format) {
            return Err(Error::Backup(format!(
                "backup {number} in {target} has format {format}, and this program reads formats up to {FORMAT_INCOMPLETE}: use a newer version"
            )));
        }
        let manifest: Manifest = serde_json::from_str(text).map_err(damaged)?;
        match manifest.number == number {
            true => Ok(manifest),
            false => Err(target.damaged(&name, format!("it describes backup {}", manifest.number))),
        }
    }

    /// Completes the backup. Fails if another backup has taken its number.
    pub fn commit(&self, target: &Target) -> Result<(), Error> {
        let backup = serde_json::value::to_raw_value(self)?;
        let envelope = Envelope {
            sha256: sha256(backup.get().as_bytes()),
            backup: &backup,
        };
        target.commit(
            &self.folder(),
            &Manifest::name(self.number),
            &serde_json::to_vec(&envelope)?,
        )
    }
}

impl Stored {
    /// Compresses `content` into a new file.
    pub fn write(target: &Target, name: &str, content: &[u8]) -> Result<Stored, Error> {
        let mut encoder = FrameEncoder::with_frame_info(
            FrameInfo::new().block_size(BlockSize::Max256KB),
            Vec::new(),
        );
        encoder.write_all(content)?;
        let bytes = encoder.finish().map_err(std::io::Error::from)?;
        target.write(name, &bytes)?;
        Ok(Stored {
            bytes: bytes.len() as u64,
            sha256: sha256(&bytes),
        })
    }

    /// Checks the file, and returns its decompressed content.
    pub fn read(&self, target: &Target, name: &str) -> Result<Vec<u8>, Error> {
        let (bytes, mut content) = (target.read(name)?, Vec::new());
        self.check_size(target, name, bytes.len() as u64)?;
        if sha256(&bytes) != self.sha256 {
            return Err(target.damaged(name, "its checksum does not match"));
        }
        let read = FrameDecoder::new(&bytes[..]).read_to_end(&mut content);
        read.map_err(|error| target.damaged(name, error))?;
        Ok(content)
    }

    fn check_size(&self, target: &Target, name: &str, bytes: u64) -> Result<(), Error> {
        match bytes == self.bytes {
            true => Ok(()),
            false => Err(target.damaged(
                name,
                format!("it has {bytes} bytes instead of {}", self.bytes),
            )),
        }
    }
}

fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(digest::digest(&digest::SHA256, bytes).as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A backup's manifest after its `format`, without the closing brace.
    const FIELDS: &str = r#""number":0,"id":"00000000-0000-0000-0000-000000000000","cluster":"","cluster_id":"","era":"","feature_level":0,"began":0,"ended":0,"full":false,"continuous":false,"groups":0,"catalog":{"bytes":0,"sha256":""},"parts":[]"#;

    #[test]
    fn golden() {
        let complete = format!(r#"{{"format":1,{FIELDS}}}"#);
        let incomplete = format!(r#"{{"format":2,{FIELDS},"unreadable":[7],"reasons":["no"]}}"#);
        let mut manifest: Manifest = serde_json::from_str(&complete).unwrap();
        manifest.set_unreadable(BTreeMap::new());
        assert_eq!(serde_json::to_string(&manifest).unwrap(), complete);
        manifest.set_unreadable(BTreeMap::from([(7, "no".to_owned())]));
        assert_eq!(serde_json::to_string(&manifest).unwrap(), incomplete);
    }
}
