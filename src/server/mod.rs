//! One node's life: start, ready, stop.
//!
//! Stopping takes at most [`STOP_MAX`] and goes in this order: no new connections and not ready
//! any more; leadership moved away; what sockets have sent is answered and they are closed with
//! 1001; the store is closed. A second signal ends the process at once.
//!
//! SIGHUP never stops a node: it reopens the log file and reloads the certificates.

mod browsers;
mod guard;
pub mod listen;
mod memory;
mod router;
mod routes;

use std::io;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use accord_os::process;
use accord_raft::Budget;
use accord_raft::Node;
use accord_raft::Pool;
use accord_raft::vital;
use rustix::process::DumpableBehavior;
use rustix::process::set_dumpable_behavior;
use tokio::runtime::Handle;
use tokio::signal::unix::Signal;
use tokio::signal::unix::SignalKind;
use tokio::signal::unix::signal;
use tokio::sync::Semaphore;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::access::Access;
use crate::access::AccessFiles;
use crate::access::origin::Siblings;
use crate::agents::AgentError;
use crate::agents::Agents;
use crate::agents::Executor;
use crate::api;
use crate::config::Config;
use crate::config::Limits;
use crate::config::error::ConfigError;
use crate::config::memory::Shares;
use crate::config::node::NodeConfig;
use crate::config::supervisor::Supervisor;
use crate::delivery::History;
use crate::delivery::Hub;
use crate::net::tls;
use crate::net::tls::Port;
use crate::net::tls::Tls;
use crate::net::tls::TlsError;
use crate::ops::app::App;
use crate::ops::app::Open;
use crate::ops::app::Phase;
use crate::ops::app::Slots;
use crate::presence::Presence;
use crate::server::listen::address;
use crate::server::listen::address::ListenError;
use crate::telemetry::counters::Counters;
use crate::telemetry::logging;

/// The line on standard output that tells a supervisor that the node can serve. Its address would not do:
/// another program may answer there.
pub const READY: &str = "ready";
/// All of stopping, measured from the signal.
const STOP_MAX: Duration = Duration::from_millis(4_500);
/// Moving leadership away, at most.
const DRAIN_MAX: Duration = Duration::from_millis(2_000);
/// Kept of the whole for closing the store.
const STORE_CLOSE_MIN: Duration = Duration::from_millis(1_000);
/// How often the log says what a node still waits for.
const SAY_AGAIN: Duration = Duration::from_secs(10);
/// How often readiness is looked at until there is some, and afterwards.
const READY_CHECK_FIRST: Duration = Duration::from_millis(20);
/// Files that the store, peers and plain requests may need besides sockets.
const FILES_BESIDES_SOCKETS: u64 = 5_000;

/// Why a node could not start; each is a sentence.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("{0}")]
    Listen(#[from] ListenError),
    #[error("cannot handle signals: {0}")]
    Signals(io::Error),
    #[error("{0}")]
    Agent(#[from] AgentError),
    #[error("{0}")]
    Access(#[from] ConfigError),
    #[error("{0}")]
    Tls(#[from] TlsError),
    #[error("{0}")]
    Start(#[from] accord_raft::StartError),
}

/// Runs a node until it is told to stop. `writers` have the messages of wide channels to write.
pub async fn serve(
    config: Config,
    own: NodeConfig,
    exit_with_parent: bool,
    writers: Handle,
) -> Result<(), ServeError> {
    let mut signals = Signals::new()?;
    let hangups = signal(SignalKind::hangup()).map_err(ServeError::Signals)?;
    tracing::info!(
        version = env!("ACCORD_VERSION"),
        cluster = %config.cluster,
        node = own.id,
        nodes = config.nodes.len(),
        api = %own.api,
        peer = %own.peer,
        data_dir = %own.data_dir.display(),
        "starting"
    );
    if config.has_secrets() {
        // No core dump, and no other process of the same user reads this one's memory or environment.
        if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
            tracing::warn!(%error, "core dumps, which would hold secrets, cannot be switched off");
        }
    }
    let access_files = AccessFiles::open(&config.access)?;
    let tls = Tls::load(&config.tls, &own)?;
    // Before the store is opened, which can take long.
    let reloading = reload_on_hangup(hangups, tls.ports().cloned().collect());
    tokio::spawn(vital::task("hangup", reloading));
    let agents = Agents::start(config.agents.clone(), config.access.is_open())?;
    let mut memory = config.memory(&own);
    if tls.clients.is_some() {
        // The keys and buffers of TLS take as much again.
        memory.sockets /= 2;
    }
    let sockets_max = sockets_within_memory(config.limits.sockets_max, &memory);
    let sockets_max = sockets_within_open_files(sockets_max);
    // Before anything else is opened, so that a second process on the same address fails early.
    let listeners = address::for_clients(&config, &own).await?;
    let peer_listen = address::for_peers(&config, &own).await?;
    let is_exposed = listeners
        .iter()
        .any(|listener| !listener.local_addr().is_ok_and(|at| at.ip().is_loopback()));
    if let Some(exposure) = config
        .access
        .exposure(tls.clients.is_some())
        .filter(|_| is_exposed)
    {
        tracing::warn!("this node listens beyond loopback, and {exposure} (docs/security.md)");
    }
    if config.access.has_credentials()
        && config.tls.peer.is_none()
        && !peer_listen.ip().is_loopback()
    {
        tracing::warn!(
            "there is no [tls.peer] section: a client that reaches the peer port needs no token (docs/security.md)"
        );
    }
    let counters = Arc::<Counters>::default();
    let peers = config
        .nodes
        .iter()
        .map(|node| node.id)
        .filter(|id| *id != own.id);
    let presence = Presence::new(peers, (memory.joins + sockets_max) * config.nodes.len());
    let hub = Hub::new(
        Arc::clone(&counters),
        writers,
        Pool::new(memory.tails),
        presence,
    );
    let options = config.node_options(&own, peer_listen, &memory, tls.between_nodes());
    let executor = Executor::new(agents.clone(), own.id, config.limits.message_bytes_max);
    let (phase, phase_seen) = watch::channel(Phase::Running);
    let node = tokio::select! {
        node = Node::start(options, hub.clone(), Arc::new(executor.clone())) => node?,
        // Nothing is open yet that would have to be closed.
        () = told_to_stop(&mut signals, exit_with_parent) => return Ok(()),
    };
    executor.started(node.clone());
    let answers = Budget::new(memory.answers);
    let with_page = config.nodes.iter().filter(|_| config.web.page);
    let siblings = Siblings::new(
        config.tls.scheme(),
        with_page.map(|node| (node.id, node.api.as_str())),
    );
    let app = Arc::new(App {
        node: node.clone(),
        access: Access::new(config.access.clone(), access_files, node.clone()),
        tls,
        hub,
        history: History {
            node: node.clone(),
            memory: Arc::clone(&answers),
            counters: Arc::clone(&counters),
            message_bytes_max: config.limits.message_bytes_max,
        },
        agents,
        executor,
        counters,
        limits: config.limits,
        nodes: config.nodes,
        cluster: config.cluster,
        replication: config.replication,
        web: config.web,
        siblings,
        supervisor: Supervisor::of_this_process().filter(|_| exit_with_parent),
        answers,
        sockets: Slots::new(sockets_max),
        joins: Arc::new(Semaphore::new(memory.joins)),
        event_streams: Arc::new(Semaphore::new(api::EVENT_STREAMS_MAX)),
        open: Open::new(),
        phase: phase_seen,
    });
    let router = router::router(app.clone());
    let may_end = {
        let app = app.clone();
        move || app.phase() != Phase::Running
    };
    let accepting = listen::serve(listeners, app.clone(), router);
    let accepting = tokio::spawn(vital::lifelong("client-accept", accepting, may_end));
    let url = format!("{}://{}", config.tls.scheme(), own.api);
    let readiness = report_readiness(app.clone(), url, exit_with_parent);
    let readiness = tokio::spawn(vital::task("readiness", readiness));
    let tidying = tokio::spawn(vital::task("tidy-tails", tidy_tails(app.clone())));
    let guarding = tokio::spawn(vital::task("credentials", refresh_credentials(app.clone())));
    let presence = tokio::spawn(vital::task("presence", share_presence(app.clone())));
    told_to_stop(&mut signals, exit_with_parent).await;
    tokio::spawn(async move {
        signals.next().await;
        tracing::warn!("a second signal: exiting at once");
        accord_raft::exit(1);
    });
    readiness.abort();
    tidying.abort();
    stop(&app, &phase).await;
    accepting.abort();
    guarding.abort();
    presence.abort();
    Ok(())
}

async fn stop(app: &App, phase: &watch::Sender<Phase>) {
    let began = Instant::now();
    let end = began + STOP_MAX;
    tracing::info!(connections = app.open.count(), "stopping");
    phase.send_replace(Phase::Draining);
    if tokio::time::timeout(DRAIN_MAX, app.node.drain())
        .await
        .is_err()
    {
        tracing::warn!("leadership could not be moved away in time");
    }
    phase.send_replace(Phase::Closing);
    let connections_end = end - STORE_CLOSE_MIN;
    if tokio::time::timeout_at(connections_end, app.open.none())
        .await
        .is_err()
    {
        tracing::warn!(connections = app.open.count(), "connections are cut off");
    }
    if tokio::time::timeout_at(end, app.node.stop()).await.is_err() {
        // Whatever was acknowledged is synced; the next start replays the rest.
        tracing::warn!("the store could not be closed in time");
    }
    let took_ms = began.elapsed().as_millis() as u64;
    tracing::info!(took_ms, "stopped");
}

/// Handles SIGHUP. The audit log needs nothing: its file is opened for each write.
async fn reload_on_hangup(mut hangups: Signal, ports: Vec<Arc<Port>>) {
    while hangups.recv().await.is_some() {
        // A panic has been logged, and leaves the old file in use.
        let _ = tokio::task::spawn_blocking(logging::reopen).await;
        tls::reload(&ports).await;
        tracing::info!("SIGHUP: checked the log file and the certificates");
    }
}

/// Keeps keys, rights and certificates up to date.
async fn refresh_credentials(app: Arc<App>) {
    tokio::join!(app.access.run(), app.tls.watch(&app.node));
}

/// Keeps the other nodes and this node's sockets up to date on who is here.
async fn share_presence(app: Arc<App>) {
    let hub = &app.hub;
    hub.presence
        .run(&app.node, |channel, notice| hub.notify(channel, notice))
        .await;
}

/// Has idle channels give their messages away while busy ones lack the memory.
async fn tidy_tails(app: Arc<App>) {
    loop {
        // Nothing tells that a channel is idle.
        tokio::time::sleep_until(app.node.next_beat()).await;
        app.hub.tidy();
    }
}

/// Says when the node becomes able to serve, and when it no longer is; to a supervisor once.
async fn report_readiness(app: Arc<App>, url: String, mut has_supervisor: bool) {
    let mut was: Option<Result<(), String>> = None;
    let mut said = Instant::now();
    loop {
        let is = app.ready();
        // A reason may count what is left to do, and so be another one at each look.
        let is_news = is.is_ok() || was.as_ref().is_none_or(Result::is_ok);
        if was.as_ref() != Some(&is) && (is_news || said.elapsed() >= SAY_AGAIN) {
            said = Instant::now();
            match &is {
                Ok(()) => tracing::info!(%url, "ready"),
                Err(reason) if was == Some(Ok(())) => tracing::warn!(%reason, "cannot serve"),
                Err(reason) => tracing::info!(%reason, "waiting"),
            }
        }
        if is.is_ok() && std::mem::take(&mut has_supervisor) {
            // A supervisor that has gone is noticed elsewhere. These few bytes always fit into its pipe.
            let _ = writeln!(io::stdout(), "{READY}");
        }
        let next = match &is {
            Ok(()) => app.node.next_beat(),
            Err(_) => Instant::now() + READY_CHECK_FIRST,
        };
        was = Some(is);
        // Readiness is asked for, it does not tell.
        tokio::time::sleep_until(next).await;
    }
}

/// Where the node has little memory the usual number of sockets would not fit into it, idle as they are. Another
/// one is taken as it is meant.
fn sockets_within_memory(sockets_max: usize, memory: &Shares) -> usize {
    if sockets_max != Limits::default().sockets_max || sockets_max <= memory.sockets {
        return sockets_max;
    }
    tracing::info!(sockets = memory.sockets, "sockets are bounded by memory");
    memory.sockets
}

/// Each socket is a file. Where the system allows fewer than `sockets_max`, that is the bound:
/// refusing a socket is better than a store that cannot open a file.
fn sockets_within_open_files(sockets_max: usize) -> usize {
    let Some(open_files) = process::raise_open_files() else {
        return sockets_max;
    };
    let rest = open_files
        .saturating_sub(FILES_BESIDES_SOCKETS)
        .max(open_files / 2);
    let within = usize::try_from(rest).unwrap_or(usize::MAX).min(sockets_max);
    if within < sockets_max {
        tracing::info!(
            open_files,
            sockets = within,
            "sockets are bounded by the limit of open files"
        );
    }
    within
}

/// The two signals that mean the same: stop, please.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> Result<Signals, ServeError> {
        Ok(Signals {
            terminate: signal(SignalKind::terminate()).map_err(ServeError::Signals)?,
            interrupt: signal(SignalKind::interrupt()).map_err(ServeError::Signals)?,
        })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

async fn told_to_stop(signals: &mut Signals, exit_with_parent: bool) {
    let parent_gone = async {
        match exit_with_parent {
            true => parent_gone().await,
            false => std::future::pending().await,
        }
    };
    tokio::select! {
        () = signals.next() => {}
        () = parent_gone => tracing::warn!("the supervisor has gone"),
    }
}

/// Returns when standard input ends, which is a pipe that the supervisor holds open while it lives.
async fn parent_gone() {
    // A thread of its own: reading standard input cannot be cancelled, and a runtime's blocking
    // thread would keep the process from ending.
    let (gone, seen) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        let _ = gone.send(());
    });
    let _ = seen.await;
}
