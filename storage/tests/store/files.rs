//! Searches all files of a data directory for a text, including the compressed blocks of SST files.
//!
//! It does not use RocksDB, which would hide overwritten values and files that it no longer references.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The byte that follows an LZ4 block in an SST file.
const LZ4_BLOCK_TYPE: u8 = 4;
const BLOCK_BYTES_MAX: usize = 8 << 20;
/// Far more than the number of files that a series of compactions deletes.
const LISTINGS_MAX: usize = 1_000;

/// The contents of all files below a directory.
pub struct Files(Vec<(PathBuf, String)>);

impl Files {
    pub fn read(dir: &Path) -> Files {
        // The text of a file that a running store has deleted may have moved to one that the listing lacks.
        let contents = (0..LISTINGS_MAX).find_map(|_| read_all(dir));
        let mut files = Vec::new();
        for (path, mut bytes) in contents.expect("the store does not delete files all the time") {
            if path.extension().is_some_and(|it| it == "sst") {
                bytes.extend(decompress_blocks(&bytes));
            }
            files.push((path, String::from_utf8_lossy(&bytes).into_owned()));
        }
        Files(files)
    }

    /// Returns the files that contain `text`.
    pub fn with(&self, text: &str) -> Vec<&Path> {
        let found = self.0.iter().filter(|(_, content)| content.contains(text));
        found.map(|(path, _)| path.as_path()).collect()
    }
}

/// Reads all files below a directory. Returns `None` if one was deleted since the listing.
fn read_all(dir: &Path) -> Option<Vec<(PathBuf, Vec<u8>)>> {
    let mut files = Vec::new();
    for file in fs::read_dir(dir).unwrap() {
        let path = file.unwrap().path();
        match fs::read(&path) {
            Ok(bytes) => files.push((path, bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => return None,
            Err(_) if path.is_dir() => files.extend(read_all(&path)?),
            Err(_) => {}
        }
    }
    Some(files)
}

/// Tries to decompress a block at every offset, so it needs no knowledge of the file's structure.
fn decompress_blocks(mut file: &[u8]) -> Vec<u8> {
    let mut all = Vec::new();
    while !file.is_empty() {
        let mut rest = file;
        match decompress(&mut rest) {
            Some(block) if rest.first() == Some(&LZ4_BLOCK_TYPE) => {
                all.extend(block);
                file = rest;
            }
            _ => file = &file[1..],
        }
    }
    all
}

/// Reads a varint with the size of a block, and then the block in LZ4 format.
fn decompress(input: &mut &[u8]) -> Option<Vec<u8>> {
    let mut size = 0;
    for shift in [0, 7, 14, 21] {
        let byte = *input.split_off_first()?;
        size |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    // A short match of the format could be chance, and would skip the start of a real block.
    if !(64..=BLOCK_BYTES_MAX).contains(&size) {
        return None;
    }
    let mut block = Vec::new();
    while block.len() < size {
        let token = *input.split_off_first()?;
        let literals = length(token >> 4, input)?;
        block.extend_from_slice(input.split_off(..literals)?);
        if block.len() == size {
            return Some(block);
        }
        let offset = u16::from_le_bytes(input.split_off(..2)?.try_into().ok()?);
        let from = block
            .len()
            .checked_sub(offset.into())
            .filter(|_| offset > 0)?;
        for at in from..from + length(token & 0xf, input)? + 4 {
            block.push(block[at]);
        }
    }
    None
}

fn length(nibble: u8, input: &mut &[u8]) -> Option<usize> {
    let mut length = usize::from(nibble);
    let mut continues = nibble == 0xf;
    while continues {
        let byte = *input.split_off_first()?;
        length += usize::from(byte);
        continues = byte == u8::MAX;
    }
    Some(length)
}
