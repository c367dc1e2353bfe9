//! Files that the configuration names for keys and certificates.

use std::io::Read as _;
use std::path::Path;

use super::error::ConfigError;

/// The bytes of a file with keys or certificates, without the mark with which some editors begin a text.
pub fn read_key_file(path: &Path) -> Result<Vec<u8>, ConfigError> {
    /// More than all authorities of a system; what is longer is the wrong file, or a device.
    const BYTES_MAX: u64 = 1 << 20;
    let mut bytes = Vec::new();
    let read =
        std::fs::File::open(path).and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes));
    let source = match read {
        Ok(read) if read as u64 == BYTES_MAX => std::io::ErrorKind::FileTooLarge.into(),
        Ok(_) => {
            return Ok(bytes
                .strip_prefix("\u{feff}".as_bytes())
                .unwrap_or(&bytes)
                .to_vec());
        }
        Err(source) => source,
    };
    Err(ConfigError::Read {
        path: path.to_owned(),
        source,
    })
}
