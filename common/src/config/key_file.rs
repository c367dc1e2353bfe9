//! Reads the key and certificate files named in the configuration.

use std::io::Read as _;
use std::path::Path;

use super::error::ConfigError;

/// Reads a key or certificate file, and strips any UTF-8 byte order mark.
pub fn read_key_file(path: &Path) -> Result<Vec<u8>, ConfigError> {
    /// Larger than a system's whole CA bundle. A longer file is the wrong file, or a device.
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
