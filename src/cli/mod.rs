//! The command line: one module for each subcommand.

mod bench;
mod client;
mod credentials;
mod data_owner;
mod dev;
mod init;
mod probe;
mod recover;
mod rejoin;
mod serve;
mod target;

use std::ffi::OsStr;
use std::io::Write as _;
use std::process::ExitCode;

use clap::CommandFactory as _;
use clap::FromArgMatches as _;
use clap::Parser;
use clap::Subcommand;

use crate::telemetry::logging;

/// A replicated message store: servers, channels, messages, over REST and WebSockets.
#[derive(Debug, Parser)]
#[command(name = "accord", version = env!("ACCORD_VERSION"), arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one node of a cluster.
    ///
    /// The node takes part in the cluster that the configuration describes. The first start of a
    /// new cluster needs nothing else; a node that has data goes on from there. SIGTERM and SIGINT
    /// stop it gracefully within five seconds.
    Serve(Box<serve::Options>),
    /// Prepare a node whose data is damaged or lost to come back, with nothing but its id.
    ///
    /// Sets the node's store aside and makes an empty one that the other nodes accept in its place. Other
    /// files in the data directory stay. `accord serve` then copies everything from the other nodes, which
    /// must all be running; until that is done the node does not vote, and it is not ready. The node itself
    /// must be stopped, on every machine that it may have run on.
    Rejoin(Box<rejoin::Options>),
    /// Recover from the loss of a majority: of all nodes, or with --channels of some channels' replicas.
    ///
    /// Shows a plan and asks. Without --channels, this node's copy becomes the only one that counts, and the
    /// other nodes get their data from it after `accord rejoin`; the command refuses while the cluster
    /// serves. Messages that only the lost disks held are lost. This node must be stopped.
    Recover(Box<recover::Options>),
    /// Run a local cluster: one process per node, under a supervisor.
    ///
    /// Data and the generated configuration stay in the data directory over restarts. On a terminal
    /// the keys 1, 2, 3 … kill a node (SIGKILL) or start it again, s shows the state, q quits.
    Dev(dev::Options),
    #[command(flatten)]
    Client(client::Command),
    /// Measure a cluster from outside: throughput, latency, what a message costs.
    ///
    /// Opens plain WebSockets on all nodes, sends, and checks on each socket that nothing is missing,
    /// repeated or out of order; ends with status 1 if anything is. Prints the median and the range of
    /// all rounds. Without --urls it starts three nodes of its own, and removes their data at the end.
    Bench(Box<bench::Options>),
    /// Write a first cluster.toml, which explains each key.
    Init(init::Options),
    /// Sign a token with the cluster's shared secret, which is made if its file is missing.
    Token(credentials::token::Options),
    /// API keys, for backends.
    #[command(subcommand)]
    Key(credentials::key::Command),
    /// Certificates, for TLS between nodes and towards clients.
    #[command(subcommand)]
    Cert(credentials::cert::Command),
    /// Print what makes a shell complete accord's commands and flags.
    ///
    /// For bash: accord completions bash > ~/.local/share/bash-completion/completions/accord
    Completions { shell: clap_complete::Shell },
}

/// Parses the process's arguments and runs the subcommand.
pub fn run() -> ExitCode {
    let result = match parse().command {
        Command::Serve(serve) => serve::run(*serve),
        Command::Rejoin(options) => rejoin::run(&options),
        Command::Recover(options) => recover::run(&options),
        Command::Dev(options) => run_dev(options),
        Command::Client(command) => return client::run(command),
        Command::Bench(options) => run_bench(*options),
        Command::Init(options) => init::run(&options).map_err(Into::into),
        Command::Token(options) => credentials::token::run(options),
        Command::Key(command) => credentials::key::run(command),
        Command::Cert(command) => credentials::cert::run(command),
        Command::Completions { shell } => complete(shell),
    };
    let code = match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            logging::say(&format!("accord: {error}"));
            ExitCode::FAILURE
        }
    };
    logging::flush();
    code
}

/// Who has no configuration yet cannot say which node of it to start, so `accord serve` without
/// `--node` goes on to the error that matters first.
fn parse() -> Cli {
    let parse = |more: Option<&str>| {
        let arguments = std::env::args_os().chain(more.map(Into::into));
        let matches = command(Cli::command()).try_get_matches_from(arguments)?;
        Cli::from_arg_matches(&matches)
    };
    parse(None).unwrap_or_else(|error| match parse(Some("--node=1")) {
        Ok(cli) if matches!(&cli.command, Command::Serve(serve) if !serve.target.file.config.exists()) => cli,
        _ => error.exit(),
    })
}

/// An empty variable counts as one that is not set: `docker compose` and the like pass on what is not set so.
fn command(of: clap::Command) -> clap::Command {
    let is_empty = |name: &OsStr| std::env::var_os(name).is_some_and(|value| value.is_empty());
    let unless_empty = |arg: clap::Arg| match arg.get_env().is_some_and(is_empty) {
        true => arg.env(None::<&'static str>),
        false => arg,
    };
    of.mut_args(unless_empty).mut_subcommands(command)
}

fn complete(shell: clap_complete::Shell) -> Result<(), Box<dyn std::error::Error>> {
    // Not written directly: the generator panics if nobody reads to the end.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "accord", &mut script);
    Ok(std::io::stdout().write_all(&script)?)
}

fn run_dev(options: dev::Options) -> Result<(), Box<dyn std::error::Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let result = runtime.block_on(dev::run(options));
    runtime.shutdown_background();
    Ok(result?)
}

fn run_bench(options: bench::Options) -> Result<(), Box<dyn std::error::Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let result = runtime.block_on(bench::run(options));
    // A load that was interrupted still runs in its threads.
    runtime.shutdown_background();
    Ok(result?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_sound() {
        Cli::command().debug_assert();
    }
}
