//! The commands that use a running cluster through its public HTTP API, and `accord restore`. The public modules
//! also serve the commands that run a node.
//!
//! Invariants: standard output carries only results, so it can be piped; control characters in text from a
//! node or a file never reach the terminal; every write has an idempotency key, so it can be retried on
//! another node.

mod backup;
mod change;
mod channel;
mod cluster;
pub mod confirm;
pub mod data_owner;
mod directory;
mod error;
mod export;
pub mod hangup;
mod http;
mod import;
mod input;
mod message;
mod nodes;
mod output;
mod people;
mod progress;
mod quota;
mod search;
pub mod secrets;
mod send;
mod settings;
mod state;
mod stream;
mod subscriptions;
mod tail;
pub mod target;
mod user;

use std::process::ExitCode;

use error::Error;
use nodes::Nodes;
use output::Output;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show a cluster's nodes and problems.
    Status(Common),
    /// Add, drain and remove nodes, change the number of replicas, and follow the moves.
    #[command(subcommand)]
    Cluster(cluster::Command),
    /// Back up a running cluster, and list, verify and prune its backups.
    #[command(subcommand)]
    Backup(backup::Command),
    /// Restore a backup on one node of a new cluster, before the node's first start.
    ///
    /// Run the command with the same backup on every node. The new cluster may have any size and name. Its jobs,
    /// schedules, pushes and retention are paused until `accord cluster resume`.
    Restore(Box<backup::restore::Options>),
    /// List the servers, or create or delete one.
    Servers(Arguments<directory::ServersOptions>),
    /// List the channels of a server, or create or delete one.
    Channels(Arguments<directory::ChannelsOptions>),
    /// List the members of a server, or add or remove one.
    Members(Arguments<people::MembersOptions>),
    /// List the invitations to a server, or create or delete one.
    Invites(Arguments<people::InvitesOptions>),
    /// Join a server with an invitation.
    Join(Arguments<people::JoinOptions>),
    /// List the users whom you block, or block or unblock one.
    Blocks(Arguments<people::BlocksOptions>),
    /// List your channels with their unread counts and last messages, most recent first.
    Inbox(Arguments<people::InboxOptions>),
    /// Export or delete all data of one user.
    #[command(subcommand)]
    User(user::Command),
    /// Show or change the name, topic, data and retention of a server or a channel.
    Settings(Arguments<settings::Options>),
    /// Show a server's usage and quota, or change the quota.
    Quota(Arguments<quota::Options>),
    /// List, create and delete the durable subscriptions with which backends follow all channels.
    #[command(subcommand)]
    Subscriptions(subscriptions::Command),
    /// Print a channel's last messages, and then follow new messages and changes.
    ///
    /// If a node fails, the command continues on another without a gap.
    Tail(Arguments<tail::Options>),
    /// Post a message, exactly once.
    Send(Arguments<send::Options>),
    /// Replace the text or the data of your message.
    Edit(Arguments<change::EditOptions>),
    /// Delete a message.
    Delete(Arguments<change::DeleteOptions>),
    /// Add a reaction to a message, or remove yours.
    React(Arguments<change::ReactOptions>),
    /// Print a channel's state, or change it in one atomic transaction.
    State(Arguments<state::Options>),
    /// Print a message and its thread.
    Thread(Arguments<search::ThreadOptions>),
    /// Print the messages of a channel that contain all given words, newest first.
    Search(Arguments<search::Options>),
    /// Search all channels of a server that you may read, newest first.
    Find(Arguments<search::FindOptions>),
    /// Write a channel or a whole server as JSON Lines, from a cluster or from a backup.
    ///
    /// `accord import` reads the output.
    Export(Box<Arguments<export::Options>>),
    /// Post the messages of an Accord or Slack export, or of a JSON or CSV file, exactly once and in order.
    ///
    /// The command validates the whole file before it writes anything. Run it again to resume an interrupted
    /// import. The messages get new ids, and their timestamp is the time of the import unless
    /// --keep-times is given.
    Import(Arguments<import::Options>),
}

#[derive(Debug, clap::Args)]
pub struct Arguments<T: clap::Args> {
    #[command(flatten)]
    own: T,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "A token or API key is read from ACCORD_TOKEN.\n\
    Exit codes: 0 done, 1 other failure, 2 bad input, 3 unavailable, 4 not allowed, 5 not found, 6 degraded, \
    7 version mismatch.")]
pub struct Common {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: nodes::ConnectionOptions,
}

pub fn run(command: Command) -> ExitCode {
    let result = match command {
        Command::Status(common) => execute(common, cluster::status::run),
        Command::Cluster(command) => cluster::run(command),
        Command::Backup(command) => backup::run(command),
        Command::Restore(options) => backup::restore::run(&options),
        Command::Servers(arguments) => arguments.execute(directory::servers),
        Command::Channels(arguments) => arguments.execute(directory::channels),
        Command::Members(arguments) => arguments.execute(people::members),
        Command::Invites(arguments) => arguments.execute(people::invites),
        Command::Join(arguments) => arguments.execute(people::join),
        Command::Blocks(arguments) => arguments.execute(people::blocks),
        Command::Inbox(arguments) => arguments.execute(people::inbox),
        Command::User(command) => user::run(command),
        Command::Settings(arguments) => arguments.execute(settings::run),
        Command::Quota(arguments) => arguments.execute(quota::run),
        Command::Subscriptions(command) => subscriptions::run(command),
        Command::Tail(arguments) => arguments.execute(tail::run),
        Command::Send(arguments) => arguments.execute(send::run),
        Command::Edit(arguments) => arguments.execute(change::edit),
        Command::Delete(arguments) => arguments.execute(change::delete),
        Command::React(arguments) => arguments.execute(change::react),
        Command::State(arguments) => arguments.execute(state::run),
        Command::Thread(arguments) => arguments.execute(search::thread),
        Command::Search(arguments) => arguments.execute(search::run),
        Command::Find(arguments) => arguments.execute(search::find),
        Command::Export(arguments) => export::run(*arguments),
        Command::Import(arguments) => arguments.execute(import::run),
    };
    match result {
        Ok(()) | Err(Error::OutputClosed) => ExitCode::SUCCESS,
        Err(error) => {
            output::note(&error.to_string());
            ExitCode::from(error.exit_code())
        }
    }
}

impl<T: clap::Args> Arguments<T> {
    fn execute(
        self,
        command: impl AsyncFnOnce(&Nodes, Output, T) -> Result<(), Error>,
    ) -> Result<(), Error> {
        execute(self.common, async |nodes, output| {
            command(nodes, output, self.own).await
        })
    }
}

fn execute(
    common: Common,
    command: impl AsyncFnOnce(&Nodes, Output) -> Result<(), Error>,
) -> Result<(), Error> {
    let nodes = Nodes::new(common.connection)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let result = runtime.block_on(command(
        &nodes,
        Output {
            is_json: common.json,
        },
    ));
    // A hanging DNS lookup must not keep the process from exiting.
    runtime.shutdown_background();
    result
}
