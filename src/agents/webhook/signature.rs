//! Signs webhook requests, so that the receiver can authenticate them and reject replays. No I/O.
//!
//! Each request has two signatures with the same secret, and the receiver may verify either: Accord's own,
//! and that of the Standard Webhooks specification (1.0.0), for which libraries exist.
//!
//! Accord's header is `Accord-Signature: t=SECONDS,v1=HEX`. HEX is the lower-case hexadecimal HMAC-SHA-256 of
//! `SECONDS.BODY`, SECONDS is the Unix time at which the attempt began, and BODY is the exact request body. A
//! receiver recomputes the HMAC, compares it in constant time, and rejects a timestamp that is more than a
//! few minutes off, which prevents later replays. Within that window, `Idempotency-Key` identifies duplicates
//! (docs/build/webhooks.md).

use std::fmt::Write as _;

use data_encoding::BASE64;
use data_encoding::BASE64_NOPAD;
use hmac::Hmac;
use hmac::Mac as _;
use sha2::Sha256;

/// The prefix of a Standard Webhooks secret. The rest is the key in base64.
const SECRET_PREFIX: &str = "whsec_";

/// Returns the value of `Accord-Signature`. Its receivers expect one signature, so only the first line of `secrets` signs.
pub fn header(secrets: &str, unix_s: u64, body: &[u8]) -> String {
    let secret = secrets.lines().next().unwrap_or_default();
    let mut text = format!("t={unix_s},v1=");
    for byte in mac(secret.as_bytes(), &format!("{unix_s}."), body) {
        write!(text, "{byte:02x}").expect("writing to a String cannot fail");
    }
    text
}

/// Returns the value of `webhook-signature`, which has one signature for each line of `secrets`.
pub fn standard(secrets: &str, id: &str, unix_s: u64, body: &[u8]) -> String {
    let sign = |secret| standard_signature(secret, id, unix_s, body);
    Vec::from_iter(secrets.lines().map(sign)).join(" ")
}

/// A secret that is not in the specification's format is used as the key directly.
fn standard_signature(secret: &str, id: &str, unix_s: u64, body: &[u8]) -> String {
    let serialized = secret.strip_prefix(SECRET_PREFIX);
    let bare = serialized.map(|text| text.trim_end_matches('='));
    let key = bare.and_then(|text| BASE64_NOPAD.decode(text.as_bytes()).ok());
    let key = key.unwrap_or_else(|| secret.into());
    let signature = mac(&key, &format!("{id}.{unix_s}."), body);
    format!("v1,{}", BASE64.encode(&signature))
}

fn mac(key: &[u8], prefix: &str, body: &[u8]) -> [u8; 32] {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC accepts keys of any length");
    mac.update(prefix.as_bytes());
    mac.update(body);
    mac.finalize().into_bytes().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The same as `printf '1700000000.{"a":1}' | openssl dgst -sha256 -hmac secret`.
    #[test]
    fn golden() {
        assert_eq!(
            header("secret", 1_700_000_000, b"{\"a\":1}"),
            "t=1700000000,v1=49f24e537407743fa4a0242bb63b94b9a47ee99cbbe071ccd8a22550ae411686"
        );
    }

    /// As the specification's own library signs (standardwebhooks 1.4.2 for Python), which takes a secret that
    /// is written otherwise as bytes.
    #[test]
    fn the_standard_is_kept() {
        let id = "00000000-0000-0000-0000-000000000007";
        let sign = |secret| standard(secret, id, 1_674_087_231, b"{\"a\":1}");
        for (secret, expected) in [
            (
                "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw",
                "v1,kVHL0VTOgm7pIfSOlzWVvz0xvmuzu4DoPKzCg4klGYA=",
            ),
            ("hush", "v1,Cv2lhe27zeiTHXMJTqozgKw6p8Fl5IdajlVR0j95KL0="),
        ] {
            assert_eq!(sign(secret), expected);
        }
        assert_eq!(sign("whsec_YQ"), sign("whsec_YQ=="));
        assert_ne!(sign("whsec_?"), sign("?"));
    }

    #[test]
    fn both_secrets_of_a_rotation_sign() {
        let sign = |secrets| standard(secrets, "id", 1, b"body");
        assert_eq!(sign("old\nnew"), format!("{} {}", sign("old"), sign("new")));
        assert_eq!(header("old\nnew", 1, b"body"), header("old", 1, b"body"));
    }

    #[test]
    fn everything_counts() {
        let one = header("secret", 1, b"body");
        assert_ne!(header("secret", 2, b"body"), one);
        assert_ne!(header("secret", 1, b"bodz"), one);
        assert_ne!(header("secreu", 1, b"body"), one);
        // A digit cannot move from the time into the body.
        let (_, moved) = header("secret", 12, b"x")
            .split_once("v1=")
            .map(|(a, b)| (a.to_owned(), b.to_owned()))
            .unwrap();
        assert!(!header("secret", 1, b"2.x").ends_with(&moved));
    }
}
