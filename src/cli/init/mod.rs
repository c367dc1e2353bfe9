//! `accord init`: writes an example `cluster.toml`, or the folders for several machines. Also provides the hint for
//! a missing configuration file.

mod host;
mod join;
mod machines;

use std::error::Error;
use std::fs::File;
use std::io;
use std::io::Write as _;
use std::path::Path;
use std::path::PathBuf;

use crate::config::error::ConfigError;
use crate::config::path;
pub use machines::node_of_folder;

/// The repository's example configuration, which documents every key.
const CLUSTER_TOML: &str = include_str!("../../../cluster.toml");

#[derive(Debug, clap::Args)]
pub struct Options {
    /// File to create without --hosts; an existing file is never overwritten. With --join, the cluster.toml in a
    /// member's folder
    #[arg(
        long,
        env = "ACCORD_CONFIG",
        value_name = "FILE",
        default_value = "cluster.toml",
        value_parser = path::parser()
    )]
    config: PathBuf,
    #[command(flatten)]
    machines: machines::Options,
}

impl Options {
    /// Whether `config` has another source than its default and its environment variable.
    fn has_config_flag(&self) -> bool {
        self.config != Path::new("cluster.toml") && std::env::var_os("ACCORD_CONFIG").is_none()
    }
}

pub fn run(options: &Options) -> Result<(), Box<dyn Error>> {
    if let Some(id) = options.machines.join {
        return join::run(&options.machines, id, &options.config);
    }
    match options.machines.hosts.is_empty() {
        true => Ok(write_example(&options.config)?),
        false if options.has_config_flag() => {
            Err("--config does not apply to --hosts; --out sets the directory for its files".into())
        }
        false => machines::run(&options.machines),
    }
}

/// Writes the example and prints the next steps.
///
/// # Errors
/// Returns a message for the user if the file exists or cannot be written.
#[expect(clippy::print_stdout, reason = "this is the command's output")]
fn write_example(path: &Path) -> Result<(), String> {
    let text = CLUSTER_TOML.replace("name_chars_min = 3", "name_chars_min = 1");
    write_new(path, &text).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            format!(
                "{path} exists and was not changed. To use it, run `accord serve --config {path} --node ID`. \
                 To write the example to another file, run `accord init --config FILE`",
                path = path.display()
            )
        }
        _ => format!("cannot write {}: {error}", path.display()),
    })?;
    println!(
        "Wrote {path}. It explains every setting and describes three nodes on this machine.\n\
         Start each node in its own terminal:\n  \
         accord serve --config {path} --node 1\n  \
         accord serve --config {path} --node 2\n  \
         accord serve --config {path} --node 3\n\n\
         The file uses loopback addresses, so it works on one machine only. For several machines, run\n\
         `accord init --hosts HOST,HOST,HOST`.",
        path = path.display()
    );
    Ok(())
}

/// Creates a file, and removes it again if the write fails. Never overwrites an existing file.
fn write_new(path: &Path, text: &str) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    file.write_all(text.as_bytes())
        .inspect_err(|_| _ = std::fs::remove_file(path))
}

/// Formats a configuration error. If the file is missing, adds a hint on how to get started.
pub fn explain(error: ConfigError) -> String {
    match &error {
        ConfigError::Read { source, .. } if source.kind() == io::ErrorKind::NotFound => format!(
            "{error}\n\n  \
             accord dev     starts a local cluster and needs no configuration file\n  \
             accord init    writes an example configuration that explains every setting"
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
        let path = dir.path().join("cluster.toml");
        write_example(&path).unwrap();
        for node in 1..=3 {
            let config = Config::load(&path, node, &Overrides::default()).unwrap();
            let dead_after = config.moves.replace_dead_after.unwrap();
            assert_eq!(dead_after.as_secs(), 15 * 60);
            assert_eq!(config.limits.name_chars_min, 1);
        }
    }
}
