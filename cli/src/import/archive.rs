//! Lists and reads the files of a ZIP file or a folder, without writing any.
//!
//! Invariant: no link is followed, and no file is read beyond its listed size. A limit on the listed sizes
//! therefore holds even if they are false.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use flate2::read::DeflateDecoder;
use rawzip::{CompressionMethod, FileReader, ZipArchive, ZipArchiveEntryWayfinder};
use unicode_normalization::UnicodeNormalization as _;

use super::file::{self, FILE_BYTES_MAX};
use crate::error::Error;

/// The maximum size of all JSON files. No other file is unpacked.
const UNPACKED_BYTES_MAX: u64 = 64 << 30;
/// These two bound the memory for the list of files.
const ARCHIVE_FILES_MAX: usize = 1_000_000;
const ARCHIVE_PATH_BYTES_MAX: usize = 1_024;
/// The characters 128 to 255 of code page 437, the default encoding of names in a ZIP file.
const CP437: &str = "ÇüéâäàåçêëèïîìÄÅÉæÆôöòûùÿÖÜ¢£¥₧ƒáíóúñÑªº¿⌐¬½¼¡«»░▒▓│┤╡╢╖╕╣║╗╝╜╛┐\
    └┴┬├─┼╞╟╚╔╩╦╠═╬╧╨╤╥╙╘╒╓╫╪┘┌█▄▌▐▀αßΓπΣσµτΦΘΩδ∞φε∩≡±≥≤⌠⌡÷≈°∙·√ⁿ²■\u{a0}";

#[derive(Default)]
pub struct Archive {
    zip: Option<ZipArchive<FileReader>>,
    /// The paths are in NFC, with `/`. They are never freed, so that the location of each record can name its file.
    files: BTreeMap<&'static str, (u64, Storage)>,
    unpacked_bytes: u64,
}

enum Storage {
    Disk(PathBuf),
    Zip(ZipArchiveEntryWayfinder, CompressionMethod),
}

impl Archive {
    pub fn of_zip(file: File) -> Result<Archive, Error> {
        let damaged = |cause| invalid("the ZIP file is damaged or incomplete", cause);
        let mut buffer = vec![0; rawzip::RECOMMENDED_BUFFER_SIZE];
        let zip = ZipArchive::from_file(file, &mut buffer).map_err(damaged)?;
        let (mut archive, mut count) = (Archive::default(), 0);
        let mut entries = zip.entries(&mut buffer);
        while let Some(entry) = entries.next_entry().map_err(damaged)? {
            count += 1;
            let raw = entry.file_path().as_bytes();
            let Some(path) = normalize(raw)? else {
                continue;
            };
            if entry.mode().is_symlink() {
                return Err(not_a_file(&path));
            }
            if entry.flags().is_encrypted() {
                return Err(invalid(
                    path,
                    "the file is encrypted; unpack the ZIP file first",
                ));
            }
            if !matches!(raw.last(), Some(b'/' | b'\\')) {
                let storage = Storage::Zip(entry.wayfinder(), entry.compression_method());
                archive.add(path, entry.uncompressed_size_hint(), storage)?;
            }
        }
        // The declared count is too low if a program without ZIP64 wrote more than 65,535 entries.
        if count < zip.entries_hint() {
            return Err(invalid(
                "the ZIP file is damaged",
                "some entries are missing",
            ));
        }
        archive.zip = Some(zip);
        Ok(archive)
    }

    /// Lists the files and folders in `pending`, which are relative to `root`, and everything below them.
    pub fn of_folder(root: &Path, mut pending: Vec<PathBuf>) -> Result<Archive, Error> {
        let mut archive = Archive::default();
        while let Some(relative) = pending.pop() {
            let Some(path) = normalize(relative.as_os_str().as_bytes())? else {
                continue;
            };
            let full = root.join(&relative);
            let unreadable = |cause| invalid(full.display(), cause);
            let metadata = fs::symlink_metadata(&full).map_err(unreadable)?;
            if metadata.is_dir() {
                for entry in fs::read_dir(&full).map_err(unreadable)? {
                    pending.push(relative.join(entry.map_err(unreadable)?.file_name()));
                }
            } else if metadata.is_file() {
                archive.add(path, metadata.len(), Storage::Disk(full))?;
            } else {
                return Err(not_a_file(&path));
            }
        }
        Ok(archive)
    }

    /// Returns the paths in alphabetical order.
    pub fn paths(&self) -> impl Iterator<Item = &'static str> {
        self.files.keys().copied()
    }

    /// Reads text files that must be in memory together.
    pub fn read(&self, paths: &[&str]) -> Result<Vec<String>, Error> {
        let mut bytes = 0;
        for path in paths {
            bytes += self.files[*path].0;
            if bytes > FILE_BYTES_MAX {
                let limit = FILE_BYTES_MAX >> 30;
                let cause = format!("the channel or list unpacks to more than {limit} GiB");
                return Err(invalid(path, cause));
            }
        }
        let read = |path: &&str| {
            let bytes = self
                .read_bytes(path)
                .map_err(|cause| invalid(path, cause))?;
            file::decode(bytes).map_err(|error| error.context(*path))
        };
        paths.iter().map(read).collect()
    }

    fn read_bytes(&self, path: &str) -> io::Result<Vec<u8>> {
        let (size, storage) = &self.files[path];
        let (position, method) = match storage {
            Storage::Disk(path) => return read_sized(&mut File::open(path)?, *size),
            Storage::Zip(position, method) => (*position, *method),
        };
        let zip = self.zip.as_ref().expect("the entry is from a ZIP file");
        let entry = zip.get_entry(position).map_err(io::Error::other)?;
        let unpacked: &mut dyn Read = match method {
            CompressionMethod::STORE => &mut entry.reader(),
            CompressionMethod::DEFLATE => &mut DeflateDecoder::new(entry.reader()),
            _ => {
                return Err(io::Error::other(format!(
                    "the compression method {method} is not supported; unpack the ZIP file first"
                )));
            }
        };
        read_sized(&mut entry.verifying_reader(unpacked), *size)
            .map_err(|cause| io::Error::other(format!("the ZIP file is damaged: {cause}")))
    }

    fn add(&mut self, path: String, size: u64, storage: Storage) -> Result<(), Error> {
        if path.ends_with(".json") {
            self.unpacked_bytes = self.unpacked_bytes.saturating_add(size);
        }
        if self.unpacked_bytes > UNPACKED_BYTES_MAX || self.files.len() == ARCHIVE_FILES_MAX {
            return Err(Error::Input(format!(
                "the export unpacks to more than {} GiB or {ARCHIVE_FILES_MAX} files",
                UNPACKED_BYTES_MAX >> 30
            )));
        }
        let path: &str = path.leak();
        match self.files.insert(path, (size, storage)) {
            Some(_) => Err(invalid(path, "the export has this file twice")),
            None => Ok(()),
        }
    }
}

pub fn decode_cp437(bytes: &[u8]) -> String {
    let decode = |byte: &u8| match byte.checked_sub(128) {
        Some(index) => CP437.chars().nth(index.into()),
        None => Some(char::from(*byte)),
    };
    bytes.iter().filter_map(decode).collect()
}

/// Decodes and checks a path. Returns `None` for the files that operating systems add.
fn normalize(raw: &[u8]) -> Result<Option<String>, Error> {
    // Slack writes UTF-8, but does not set the flag for it.
    let path = str::from_utf8(raw).map_or_else(|_| decode_cp437(raw), |it| it.nfc().collect());
    if path.len() > ARCHIVE_PATH_BYTES_MAX {
        return Err(invalid(format!("{path:.80}"), "the path is too long"));
    }
    let mut parts: Vec<_> = path.split(['/', '\\']).collect();
    if parts.contains(&"..") || matches!(raw, [b'/' | b'\\', _, ..] | [_, b':', ..]) {
        return Err(invalid(path, "the path leads outside the export"));
    }
    parts.retain(|part| !matches!(*part, "" | "."));
    let is_added = |part: &&str| {
        part.starts_with("._")
            || matches!(
                *part,
                "__MACOSX" | ".DS_Store" | "Thumbs.db" | "desktop.ini"
            )
    };
    Ok((!parts.iter().any(is_added)).then(|| parts.join("/")))
}

fn read_sized(source: &mut dyn Read, size: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(size as usize);
    match source.take(size + 1).read_to_end(&mut bytes)? as u64 == size {
        true => Ok(bytes),
        false => Err(io::Error::other("the file does not have its listed size")),
    }
}

fn not_a_file(path: &str) -> Error {
    invalid(
        path,
        "a link or special file may lead outside the export; replace it with a copy",
    )
}

fn invalid(subject: impl Display, cause: impl Display) -> Error {
    Error::Input(format!("{subject}: {cause}"))
}
