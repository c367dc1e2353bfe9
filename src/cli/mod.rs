//! The command line: one module for each subcommand.

mod bench;
mod check;
mod credentials;
mod dev;
mod init;
mod members;
mod probe;
mod recover;
mod rejoin;
mod serve;

use std::ffi::OsStr;
use std::io::Write as _;
use std::path::Path;
use std::path::PathBuf;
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
    /// The node joins the cluster described in the configuration file. A new cluster needs no separate
    /// bootstrap step, and a node with existing data resumes from it. SIGTERM or SIGINT stops the node
    /// gracefully within five seconds. SIGHUP reloads token secrets, API keys, rate limits and certificates.
    Serve(Box<serve::Options>),
    /// Prepare a node with damaged or lost data to rejoin the cluster.
    ///
    /// Moves the node's store aside and creates an empty one that the other nodes accept as its replacement.
    /// Other files in the data directory are kept. The next `accord serve` copies all data from the other
    /// nodes, which must all be running. Until the copy is complete, the node does not vote and is not ready.
    ///
    /// Stop the node first, on every machine where it may be running. Only a node that has started on an empty data
    /// directory may keep running: it restarts by itself.
    Rejoin(Box<rejoin::Options>),
    /// Recover from quorum loss, of the whole cluster or (with --channels) of individual channels.
    ///
    /// Shows a plan and asks for confirmation. Without --channels, this node's data becomes the authoritative
    /// copy, and the other nodes copy it after `accord rejoin`. In that mode the command refuses to run while
    /// the cluster is serving.
    ///
    /// Messages that were stored only on the lost disks are lost. Stop this node first.
    Recover(Box<recover::Options>),
    /// Run a local cluster, with one process per node.
    ///
    /// The data directory keeps the data and the generated configuration between runs. In a terminal, press a
    /// node's number to kill it (SIGKILL) or restart it, s to show the status, and q to quit.
    Dev(dev::Options),
    #[command(flatten)]
    Client(accord_cli::Command),
    /// Benchmark a cluster: throughput, latency and cost per message.
    ///
    /// Sends messages over plain WebSockets on all nodes. Exits with status 1 if any socket sees a missing,
    /// duplicate or reordered message. Prints the median and range of all rounds. Without --urls, starts a
    /// temporary three-node cluster and deletes its data afterwards.
    Bench(Box<bench::Options>),
    /// Write a configuration: an example for this machine, or with --hosts one folder per machine.
    ///
    /// The example describes three nodes and explains every setting. Each machine's folder holds a configuration
    /// that requires TLS and tokens, the node's certificate and key, and the token secret.
    Init(init::Options),
    /// Validate a configuration and its keys, certificates and data directories, without starting a node.
    ///
    /// Changes nothing, and is safe while the node runs. Exits with status 1 if there is an error. Unsafe settings,
    /// and addresses or directories that do not work on this machine, are warnings.
    Check(Box<check::Options>),
    /// Sign a token with the cluster's shared secret, creating the secret file if it is missing.
    ///
    /// In the configuration of `accord dev`, the first run also enables tokens.
    Token(credentials::token::Options),
    /// Create API keys for backends.
    #[command(subcommand)]
    Key(credentials::key::Command),
    /// Create TLS certificates for client and peer connections.
    #[command(subcommand)]
    Cert(credentials::cert::Command),
    /// Print a shell completion script.
    ///
    /// For bash: accord completions bash > ~/.local/share/bash-completion/completions/accord
    Completions { shell: clap_complete::Shell },
    /// Write the man pages of all commands.
    Man {
        /// Directory for the pages, such as ~/.local/share/man/man1
        #[arg(value_parser = crate::config::path::parser())]
        dir: PathBuf,
    },
}

/// Parses the process's arguments and runs the subcommand.
pub fn run() -> ExitCode {
    let result = match parse().command {
        Command::Serve(serve) => serve::run(*serve),
        Command::Rejoin(options) => rejoin::run(&options),
        Command::Recover(options) => recover::run(&options),
        Command::Dev(options) => run_dev(options),
        Command::Client(command) => return accord_cli::run(command),
        Command::Bench(options) => run_bench(*options),
        Command::Init(options) => init::run(&options),
        Command::Check(options) => check::run(&options),
        Command::Token(options) => credentials::token::run(options),
        Command::Key(command) => credentials::key::run(command),
        Command::Cert(command) => credentials::cert::run(command),
        Command::Completions { shell } => complete(shell),
        Command::Man { dir } => write_man_pages(&dir),
    };
    let code = match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            logging::write_line(&format!("accord: {error}"));
            serve::exit_code(&*error)
        }
    };
    logging::flush();
    code
}

/// Parses the arguments. If `accord serve` has neither `--node` nor a configuration file, parsing succeeds,
/// so that the user first sees the error about the missing file.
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

/// Makes clap treat empty environment variables as unset. Tools such as `docker compose` pass unset variables
/// as empty.
fn command(of: clap::Command) -> clap::Command {
    let is_empty = |name: &OsStr| std::env::var_os(name).is_some_and(|value| value.is_empty());
    let unless_empty = |arg: clap::Arg| match arg.get_env().is_some_and(is_empty) {
        true => arg.env(None::<&'static str>),
        false => arg,
    };
    of.mut_args(unless_empty).mut_subcommands(command)
}

fn complete(shell: clap_complete::Shell) -> Result<(), Box<dyn std::error::Error>> {
    // Buffer the script, because the generator panics on a broken pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "accord", &mut script);
    Ok(std::io::stdout().write_all(&script)?)
}

fn write_man_pages(dir: &Path) -> Result<(), Box<dyn std::error::Error>> {
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(Cli::command(), dir))
        .map_err(|error| format!("cannot write to {}: {error}", dir.display()).into())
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
    // After an interrupt, the load generator's threads may still be running.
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
