//! Reads the caller's token, and generates secrets.

use std::io;

use data_encoding::BASE64URL_NOPAD;
use ring::rand::SystemRandom;

/// The environment variable with the token or API key. There is no flag for it, because all users of a
/// machine can read command lines.
pub const TOKEN_VARIABLE: &str = "ACCORD_TOKEN";

/// Returns the token without surrounding white space, such as the final line break of a secret file.
pub fn token_from_environment() -> Option<String> {
    let token = std::env::var(TOKEN_VARIABLE).ok()?;
    Some(token.trim().to_owned()).filter(|token| !token.is_empty())
}

/// Returns 256 cryptographically random bits, encoded as base64url.
pub fn random_secret() -> io::Result<String> {
    let bytes = ring::rand::generate::<[u8; 32]>(&SystemRandom::new());
    let bytes =
        bytes.map_err(|_| io::Error::other("the system's random number generator failed"))?;
    Ok(BASE64URL_NOPAD.encode(&bytes.expose()))
}
