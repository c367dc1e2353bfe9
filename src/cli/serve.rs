//! `accord serve`: loads the configuration, starts the runtimes and runs one node.

use std::error::Error;
use std::process::ExitCode;

use accord_raft::StartError;
use futures_util::FutureExt as _;
use tokio::runtime::Handle;
use tokio::signal::unix::SignalKind;
use tokio::signal::unix::signal;

use super::init;
use super::rejoin::automatic;
use crate::config::source::LoadedConfig;
use crate::server;
use crate::server::ServeError;
use crate::server::Signals;
use crate::server::Stopped;
use crate::telemetry::logging;
use crate::telemetry::logging::LogFormat;
use accord_cli::target::Target;

/// The exit code of a node that the cluster has removed. A supervisor should not restart it.
pub const EXIT_CODE_REMOVED: u8 = 69;

#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    pub target: Target,
    /// Join a running cluster, after `accord cluster add`. Needed only at the node's first start
    #[arg(long, env = "ACCORD_JOIN", value_parser = clap::builder::BoolishValueParser::new())]
    join: bool,
    /// Log format
    #[arg(long, env = "ACCORD_LOG_FORMAT", value_enum, default_value_t = LogFormat::Human)]
    log_format: LogFormat,
    /// Log filter: a level, or targets with levels, such as "info,accord_raft=debug"
    #[arg(long, env = "ACCORD_LOG", value_name = "FILTER")]
    log: Option<String>,
    /// For supervisors: exit when standard input closes, and print "ready" to standard output once the node
    /// can serve
    #[arg(long)]
    exit_with_parent: bool,
}

pub fn run(serve: Options) -> Result<(), Box<dyn Error>> {
    let loaded = serve.target.read().map_err(init::explain)?;
    logging::start(serve.log_format, serve.log.as_deref())?;
    #[cfg(feature = "planted-bugs")]
    crate::socket::planted::plant()?;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    accord_raft::Beat::begin();
    accord_raft::allow_restart();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(loaded.config.worker_threads(&loaded.own, cores))
        .enable_all()
        .build()?;
    // Fan-out to thousands of sockets may use all cores, even if several nodes share the machine.
    let writers = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(cores)
        .thread_name("fan-out")
        .build()?;
    let handle = writers.handle().clone();
    let result = runtime.block_on(run_node(&serve, loaded, handle));
    // Remaining tasks were cancelled on purpose, and a hung thread must not delay the exit.
    runtime.shutdown_background();
    writers.shutdown_background();
    match result? {
        Stopped::OnRequest => Ok(()),
        Stopped::ToRejoin | Stopped::ToRepair => {
            accord_raft::restart();
            // The next start continues the work, and this code makes a supervisor attempt it.
            accord_raft::exit(accord_raft::EXIT_CODE_FATAL)
        }
    }
}

/// Runs the node, and the steps of a rejoin that need a closed store.
async fn run_node(
    serve: &Options,
    loaded: LoadedConfig,
    writers: Handle,
) -> Result<Stopped, Box<dyn Error>> {
    let (config, own) = (&loaded.config, &loaded.own);
    // From here on, SIGHUP no longer ends the process.
    drop(signal(SignalKind::hangup()).map_err(ServeError::Signals)?);
    automatic::before_start(config, own)?;
    let mut signals = Signals::new()?;
    let serving = server::serve(loaded.clone(), serve.join, serve.exit_with_parent, writers);
    let stopped = match Box::pin(accord_raft::vital::task("node", serving)).await {
        Err(ServeError::Start(error)) if config.auto_rejoin => {
            let replacing = Box::pin(automatic::after_failed_start(&error, config, own));
            let replaced = tokio::select! {
                replaced = replacing => replaced,
                () = signals.next() => Ok(false),
            };
            match replaced {
                Ok(true) => Stopped::ToRejoin,
                Ok(false) => return Err(ServeError::Start(error).into()),
                Err(why) => {
                    return Err(format!("{error}. cluster.auto_rejoin failed: {why}").into());
                }
            }
        }
        result => result?,
    };
    // A restart would forget a signal that has arrived meanwhile.
    Ok(match signals.next().now_or_never() {
        Some(()) => Stopped::OnRequest,
        None => stopped,
    })
}

/// Returns the exit code for the error of a subcommand.
pub fn exit_code(error: &(dyn Error + 'static)) -> ExitCode {
    match error.downcast_ref() {
        Some(ServeError::Start(StartError::Removed(_))) => EXIT_CODE_REMOVED.into(),
        _ => ExitCode::FAILURE,
    }
}
