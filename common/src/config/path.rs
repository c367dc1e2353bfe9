//! Expands `~`, `$NAME` and `${NAME}` in paths. A shell does not expand them in a file, in an environment
//! variable or after `--flag=`.
//!
//! Invariant: a directory is never created under an unexpanded name by mistake. However, a path that exists
//! literally is used unchanged. Its name may really contain a dollar sign, or an older version may have
//! stored data there.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;
use std::path::PathBuf;

use clap::builder::PathBufValueParser;
use clap::builder::TypedValueParser;

/// The variable for the configuration file's directory, available only in that file. Paths that use it do not
/// depend on the working directory, and stay valid when the directory is moved.
pub const CONFIG_DIR: &str = "ACCORD_CONFIG_DIR";
/// The variable for the id of the node that reads the file. It lets one file name a different certificate for
/// each node.
pub const NODE: &str = "ACCORD_NODE";

/// An error in expanding a path.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    #[error("the environment variable {0} is not set")]
    Unset(String),
    #[error(
        "only $NAME and ${{NAME}} are expanded, as environment variables; \
         a path with any other $ must already exist"
    )]
    Dollar,
    #[error(
        "only ~ and ~/… are expanded, to your home directory; write ./~… for a name that starts with ~"
    )]
    OtherHome,
}

/// Expands a path, looking up variables with `variable`.
///
/// # Errors
/// Fails if a variable is unset or empty, or if the path uses unsupported shell syntax.
pub fn expand(
    path: &Path,
    variable: impl Fn(&str) -> Option<OsString>,
) -> Result<PathBuf, PathError> {
    if path.symlink_metadata().is_ok() {
        return Ok(path.to_owned());
    }
    let value = |name: &str| {
        // Treat empty as unset. Otherwise `$DATA/accord` would expand to `/accord`.
        let value = variable(name).filter(|value| !value.is_empty());
        value.ok_or_else(|| PathError::Unset(name.to_owned()))
    };
    let mut rest = path.as_os_str().as_bytes();
    let mut expanded = Vec::with_capacity(rest.len());
    if let Some(after) = rest.strip_prefix(b"~") {
        if !matches!(after.first(), None | Some(b'/')) {
            return Err(PathError::OtherHome);
        }
        expanded.extend(value("HOME")?.as_bytes());
        rest = after;
    }
    while let Some(at) = rest.iter().position(|byte| *byte == b'$') {
        let (name, after) = split_name(&rest[at + 1..]).ok_or(PathError::Dollar)?;
        expanded.extend(&rest[..at]);
        expanded.extend(value(name)?.as_bytes());
        rest = after;
    }
    expanded.extend(rest);
    Ok(OsString::from_vec(expanded).into())
}

/// Splits the text after a dollar sign into the variable's name and the remainder.
fn split_name(text: &[u8]) -> Option<(&str, &[u8])> {
    let (name, after) = match text.strip_prefix(b"{") {
        Some(inner) => {
            let end = inner.iter().position(|byte| *byte == b'}')?;
            (&inner[..end], &inner[end + 1..])
        }
        None => {
            let is_inner = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
            let end = text.iter().position(|byte| !is_inner(byte));
            text.split_at(end.unwrap_or(text.len()))
        }
    };
    let is_name = name.first().is_some_and(|first| !first.is_ascii_digit())
        && name
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
    let name = std::str::from_utf8(name).ok().filter(|_| is_name)?;
    Some((name, after))
}

/// Returns a clap parser that expands paths in flags and their environment variables.
pub fn parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| expand(&path, |name| std::env::var_os(name)))
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;

    use super::*;

    fn meant(path: &str) -> Result<String, PathError> {
        let variable = |name: &str| match name {
            "HOME" => Some("/home/ann".into()),
            "DATA_1" => Some("/srv/$x".into()),
            "EMPTY" => Some(OsString::new()),
            _ => None,
        };
        expand(path.as_ref(), variable).map(|path| path.to_str().unwrap().to_owned())
    }

    #[test]
    fn words_of_a_shell_are_replaced() {
        for (written, expected) in [
            ("data/node-1", "data/node-1"),
            ("/srv/a b/~x", "/srv/a b/~x"),
            ("./~/x", "./~/x"),
            ("~", "/home/ann"),
            ("~/accord", "/home/ann/accord"),
            ("$HOME/accord", "/home/ann/accord"),
            ("${HOME}accord", "/home/annaccord"),
            ("/mnt$HOME/$DATA_1/b", "/mnt/home/ann//srv/$x/b"),
        ] {
            assert_eq!(meant(written).as_deref(), Ok(expected), "{written}");
        }
    }

    #[test]
    fn what_means_nothing_is_refused() {
        let unset = |name: &str| PathError::Unset(name.to_owned());
        for (written, error) in [
            ("$NO_SUCH/x", unset("NO_SUCH")),
            ("$EMPTY/x", unset("EMPTY")),
            ("~bob/x", PathError::OtherHome),
            ("$(pwd)/x", PathError::Dollar),
            ("${HOME:-/x}", PathError::Dollar),
            ("${HOME", PathError::Dollar),
            ("a$", PathError::Dollar),
            ("a$1", PathError::Dollar),
        ] {
            assert_eq!(meant(written), Err(error), "{written}");
        }
    }

    #[test]
    fn what_exists_is_meant() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["US$", "$HOME", "$(pwd)"] {
            let path = dir.path().join(name);
            std::fs::create_dir(&path).unwrap();
            assert_eq!(
                meant(path.to_str().unwrap()).unwrap(),
                path.to_str().unwrap()
            );
        }
    }

    #[test]
    fn bytes_that_are_no_text_stay() {
        let path = PathBuf::from(OsStr::from_bytes(b"~/\xff$HOME").to_owned());
        let found = expand(&path, |_| Some("/h".into())).unwrap();
        assert_eq!(found.as_os_str().as_bytes(), b"/h/\xff/h");
    }
}
