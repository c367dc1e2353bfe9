//! `accord user`: exports or deletes all data of one user.

mod delete;
mod export;

use super::Arguments;
use super::channel::encoded;
use super::error::Error;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Write a user's profile, memberships, messages and reactions in all servers as JSON Lines.
    Export(Arguments<export::Options>),
    /// Delete a user's messages, reactions, display name and memberships in all servers, and erase them.
    ///
    /// The cluster continues without this command. Run it again at any time.
    Delete(Arguments<delete::Options>),
}

pub fn run(command: Command) -> Result<(), Error> {
    match command {
        Command::Export(arguments) => arguments.execute(export::run),
        Command::Delete(arguments) => arguments.execute(delete::run),
    }
}

fn path_of(user: &str) -> String {
    format!("api/users/{}", encoded(user))
}
