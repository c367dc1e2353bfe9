//! `accord init`: a first `cluster.toml`, and what those are told who have none.

use std::fs::File;
use std::io;
use std::io::Write as _;
use std::path::Path;
use std::path::PathBuf;

use crate::config::error::ConfigError;
use crate::config::path;

/// The one that the repository explains each key in.
const CLUSTER_TOML: &str = include_str!("../../cluster.toml");

#[derive(Debug, clap::Args)]
pub struct Options {
    /// The file to write; one that exists is never replaced
    #[arg(
        long,
        env = "ACCORD_CONFIG",
        value_name = "FILE",
        default_value = "cluster.toml",
        value_parser = path::parser()
    )]
    config: PathBuf,
}

/// Writes the file and says what to do with it.
///
/// # Errors
/// A sentence, if the file exists or cannot be written.
#[expect(clippy::print_stdout, reason = "what was done is the command's output")]
pub fn run(options: &Options) -> Result<(), String> {
    let path = &options.config;
    write_new(path, CLUSTER_TOML).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            format!("{} exists, and stays as it is", path.display())
        }
        _ => format!("cannot write {}: {error}", path.display()),
    })?;
    println!(
        "{path} describes three nodes on this machine, and explains each key. Start each of them:\n  \
         accord serve --config {path} --node 1",
        path = path.display()
    );
    Ok(())
}

/// As a whole or not at all, and never in the place of another file.
fn write_new(path: &Path, text: &str) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    file.write_all(text.as_bytes())
        .inspect_err(|_| _ = std::fs::remove_file(path))
}

/// The error of a node that has no configuration to start with, and what to do about it.
pub fn explain(error: ConfigError) -> String {
    match &error {
        ConfigError::Read { source, .. } if source.kind() == io::ErrorKind::NotFound => format!(
            "{error}\n\n  \
             accord dev     starts a cluster on this machine, which needs no such file\n  \
             accord init    writes one that explains each key"
        ),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::config::Overrides;

    #[test]
    fn what_is_written_can_be_served() {
        let dir = tempfile::tempdir().unwrap();
        let options = Options {
            config: dir.path().join("cluster.toml"),
        };
        run(&options).unwrap();
        for node in 1..=3 {
            Config::load(&options.config, node, &Overrides::default()).unwrap();
        }
    }
}
