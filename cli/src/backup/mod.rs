//! `accord backup` and `accord restore`. docs/internals/backup-format.md specifies the files.
//!
//! Invariants:
//! - A backup exists once its manifest does. The manifest is written last, and never replaces another.
//! - No file changes after it was written.
//! - Every byte is checked against a checksum before it is used, and every error names its file.
//! - No increment builds on a backup that is known to be damaged.
//! - A backup that lacks a channel is no success, and no restore passes over that channel in silence.

pub mod catalog;
mod create;
pub mod damage;
mod directory;
mod discovery;
pub mod gaps;
pub mod history;
mod list;
mod manifest;
mod partial;
pub mod parts;
mod prune;
pub mod restore;
pub mod scratch;
pub mod selection;
pub mod target;
mod verify;

use std::time::Duration;
use std::time::UNIX_EPOCH;

use super::Arguments;
use super::error::Error;
use super::output::Output;
use target::Target;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Back up a running cluster. The backup is incremental if the target has one already.
    ///
    /// It holds everything that was acknowledged before it began.
    Create(Arguments<create::Options>),
    /// List the backups in a target, and the times to which they can restore.
    List(Offline),
    /// Read every file of every backup, and check it.
    Verify(Offline),
    /// Verify the newest backups, and delete those that they do not need.
    Prune {
        #[command(flatten)]
        offline: Offline,
        #[command(flatten)]
        options: prune::Options,
    },
}

/// The arguments of a command that needs no cluster.
#[derive(Debug, clap::Args)]
pub struct Offline {
    /// The folder or the s3://BUCKET/PREFIX that holds the backups
    #[arg(value_parser = Target::parser())]
    target: Target,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub fn run(command: Command) -> Result<(), Error> {
    let output = |offline: &Offline| Output {
        is_json: offline.json,
    };
    match command {
        Command::Create(mut arguments) => {
            let addresses = arguments.own.discovery.addresses();
            arguments.common.connection.add_fallbacks(&addresses);
            arguments.execute(create::run)
        }
        Command::List(offline) => list::run(&offline.target, output(&offline)),
        Command::Verify(offline) => verify::run(&offline.target, output(&offline)),
        Command::Prune { offline, options } => {
            prune::run(&offline.target, &options, output(&offline))
        }
    }
}

/// Formats Unix milliseconds as `--at` accepts them.
pub fn time_text(time_ms: u64) -> String {
    /// The formatter fails after the year 9999.
    const LATEST_MS: u64 = 253_402_300_799_999;
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(time_ms.min(LATEST_MS)))
        .to_string()
}

fn size_text(bytes: u64) -> String {
    match bytes {
        ..1_000_000 => format!("{:.1} KB", bytes as f64 / 1e3),
        1_000_000..1_000_000_000 => format!("{:.1} MB", bytes as f64 / 1e6),
        _ => format!("{:.1} GB", bytes as f64 / 1e9),
    }
}
