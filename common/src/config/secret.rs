//! Loads the API keys and secrets of agents, and keeps them out of logs.
//!
//! Invariants:
//! - The configuration names an environment variable or a file, and never contains the secret.
//! - [`Secret`] has no `Display` and a redacted `Debug`, so it cannot leak into a log, an error or a
//!   response.

use std::fmt;
use std::path::PathBuf;

/// The maximum size of a secret file. A larger file is assumed to be the wrong one.
const SECRET_BYTES_MAX: u64 = 16 << 10;

/// The source that a secret is read from at startup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretSource {
    /// An environment variable.
    Variable(String),
    /// A file. Trailing newlines are ignored.
    File(PathBuf),
}

/// An error in reading a secret. The message is written to follow a prefix.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    #[error("the environment variable {0} is not set")]
    NoVariable(String),
    #[error("the environment variable {0} is not valid UTF-8")]
    NotUtf8(String),
    #[error("the file {path} cannot be read: {source}")]
    File {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("{0} is empty")]
    Empty(String),
    #[error("the file {0} has more than 16384 bytes")]
    TooLong(PathBuf),
    #[error("{0} contains characters that are not allowed in an HTTP header")]
    NotVisible(String),
    #[error("{0} has more than two lines")]
    TooManyLines(String),
}

impl SecretSource {
    pub fn read(&self) -> Result<Secret, SecretError> {
        Secret::parse(&self.text()?, &self.to_string())
    }

    /// Reads a webhook's signing secret. During a rotation, a second line holds another one.
    pub fn read_signing(&self) -> Result<Secret, SecretError> {
        let (text, origin) = (self.text()?, self.to_string());
        let lines = text.trim_end_matches(['\r', '\n']).split('\n');
        let secrets = lines.map(|line| Secret::parse(line, &origin).map(|it| it.0));
        let secrets: Vec<_> = secrets.collect::<Result<_, _>>()?;
        match secrets.len() {
            ..=2 => Ok(Secret(secrets.join("\n"))),
            _ => Err(SecretError::TooManyLines(origin)),
        }
    }

    fn text(&self) -> Result<String, SecretError> {
        Ok(match self {
            SecretSource::Variable(name) => std::env::var(name).map_err(|error| match error {
                std::env::VarError::NotPresent => SecretError::NoVariable(name.clone()),
                std::env::VarError::NotUnicode(_) => SecretError::NotUtf8(name.clone()),
            })?,
            SecretSource::File(path) => {
                let error = |source| SecretError::File {
                    path: path.clone(),
                    source,
                };
                let metadata = std::fs::metadata(path).map_err(error)?;
                if metadata.len() > SECRET_BYTES_MAX {
                    return Err(SecretError::TooLong(path.clone()));
                }
                std::fs::read_to_string(path).map_err(error)?
            }
        })
    }
}

impl fmt::Display for SecretSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SecretSource::Variable(name) => write!(f, "the environment variable {name}"),
            SecretSource::File(path) => write!(f, "the file {}", path.display()),
        }
    }
}

/// A secret that is redacted in debug output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    fn parse(text: &str, origin: &str) -> Result<Secret, SecretError> {
        let text = text.trim_end_matches(['\r', '\n']);
        if text.is_empty() {
            return Err(SecretError::Empty(origin.to_owned()));
        }
        if !text.bytes().all(|byte| (0x20..0x7f).contains(&byte)) {
            return Err(SecretError::NotVisible(origin.to_owned()));
        }
        Ok(Secret(text.to_owned()))
    }

    /// Returns the secret. The method's name makes each use easy to audit.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Redacts the secret from a server's response text, including a truncated copy at the end.
    pub fn redact(&self, text: &str) -> String {
        let mut hidden = text.replace(&self.0, "…");
        // A prefix shorter than four characters reveals little, and often matches ordinary words.
        let mut begun = (4..self.0.len()).rev().map(|end| &self.0[..end]);
        if let Some(begun) = begun.find(|begun| hidden.ends_with(begun)) {
            hidden.truncate(hidden.len() - begun.len());
        }
        hidden
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_lose_their_last_line_break_only() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        std::fs::write(&path, "sk- 1\n").unwrap();
        let source = SecretSource::File(path.clone());
        let secret = source.read().unwrap();
        assert_eq!(secret.expose(), "sk- 1");
        assert_eq!(format!("{secret:?}"), "Secret(…)");
        for (bad, part) in [("", "is empty"), ("\n", "is empty"), ("a\nb", "header")] {
            std::fs::write(&path, bad).unwrap();
            let error = source.read().unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        }
        std::fs::write(&path, vec![b'a'; 17 << 10]).unwrap();
        assert!(source.read().is_err());
    }

    #[test]
    fn a_signing_secret_has_one_or_two_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        for (text, expected) in [
            ("a\n\n", Some("a")),
            ("a\r\nb\r\n", Some("a\nb")),
            ("\nb", None),
            ("a\nb\nc", None),
        ] {
            std::fs::write(&path, text).unwrap();
            let secret = SecretSource::File(path.clone()).read_signing().ok();
            assert_eq!(secret.as_ref().map(Secret::expose), expected);
        }
    }

    #[test]
    fn it_is_taken_out_of_what_others_say() {
        let secret = Secret("sk-12".to_owned());
        let check = |text, hidden| assert_eq!(secret.redact(text), hidden);
        check("sk-12: no, sk-12", "…: no, …");
        check("the key sk-1", "the key ");
        check("the key", "the key");
    }

    #[test]
    fn what_is_missing_is_named() {
        let source = SecretSource::Variable("ACCORD_TEST_NO_SUCH_VARIABLE".to_owned());
        let error = source.read().unwrap_err().to_string();
        assert!(error.contains("ACCORD_TEST_NO_SUCH_VARIABLE"), "{error}");
        let source = SecretSource::File("/no/such/file".into());
        let error = source.read().unwrap_err().to_string();
        assert!(error.contains("/no/such/file"), "{error}");
    }
}
