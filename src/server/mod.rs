//! Startup, readiness and shutdown of a node.
//!
//! Shutdown takes at most [`SHUTDOWN_TIMEOUT`] and has these steps:
//! 1. Stop accepting connections, and report not ready.
//! 2. Transfer leadership to other nodes, and commit the waiting read marks.
//! 3. Respond to the frames already received, and close the sockets with code 1001.
//! 4. Close the store.
//!
//! A node that the cluster removes stops in the same way, but takes step 4 before step 3.
//!
//! A second signal exits the process immediately. SIGHUP never stops a node: it reopens the log file, and
//! reloads the certificates and a part of the configuration.

mod body_author;
mod browsers;
pub mod check;
mod directory_writes;
mod empty_disk;
mod guard;
pub mod listen;
mod memory;
mod notify;
mod profile;
mod readiness;
mod reload;
mod roster;
mod router;
mod routes;
mod tails;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use accord_os::process;
use accord_raft::MemoryPool;
use accord_raft::Node;
use accord_raft::NodeOptions;
use accord_raft::Share;
use accord_raft::StartError;
use accord_raft::vital;
use rustix::process::DumpableBehavior;
use rustix::process::set_dumpable_behavior;
use tokio::runtime::Handle;
use tokio::signal::unix::Signal;
use tokio::signal::unix::SignalKind;
use tokio::signal::unix::signal;
use tokio::sync::Notify;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::access::Access;
use crate::access::AccessFiles;
use crate::access::origin::Siblings;
use crate::agents::AgentError;
use crate::agents::Agents;
use crate::agents::Executor;
use crate::agents::webhook::push::PushEndpointError;
use crate::agents::webhook::push::PushEndpoints;
use crate::config::Limits;
use crate::config::error::ConfigError;
use crate::config::memory::MemoryLimits;
use crate::config::source::LoadedConfig;
use crate::config::supervisor::Supervisor;
use crate::delivery::History;
use crate::delivery::Hub;
use crate::net::tls;
use crate::net::tls::Port;
use crate::net::tls::Tls;
use crate::net::tls::TlsError;
use crate::ops::app::App;
use crate::ops::app::OpenConnections;
use crate::ops::app::Phase;
use crate::ops::app::SocketSlots;
use crate::ops::drain::CloseSignals;
use crate::ops::heartbeats::Heartbeats;
use crate::ops::marks::Merger;
use crate::ops::me::Watchers;
use crate::ops::pools::Pools;
use crate::ops::push::push_subscriptions;
use crate::presence::Presence;
use crate::server::check::Exposure;
use crate::server::listen::address;
use crate::server::listen::address::ListenError;
use crate::server::notify::Notifier;
use crate::telemetry::counters::Counters;
use crate::telemetry::logging;

/// The deadline for the whole shutdown, measured from the signal.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(4_500);
/// The timeout for transferring leadership.
const DRAIN_MAX: Duration = Duration::from_millis(2_000);
/// The part of the shutdown time that is reserved for closing the store.
const STORE_CLOSE_MIN: Duration = Duration::from_millis(1_000);
/// File descriptors reserved for the store, peer links and plain HTTP connections.
const RESERVED_FILES: u64 = 5_000;

/// An error that prevents a node from starting, or from continuing.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("{0}")]
    Listen(#[from] ListenError),
    #[error("cannot handle signals: {0}")]
    Signals(io::Error),
    #[error("{0}")]
    Agent(#[from] AgentError),
    #[error("{0}")]
    Endpoint(#[from] PushEndpointError),
    #[error("{0}")]
    Access(#[from] ConfigError),
    #[error("{0}")]
    Tls(#[from] TlsError),
    #[error("{0}")]
    Start(#[from] StartError),
    #[error(
        "--join needs a member to contact, but the configuration lists only node {0}: add a [[node]] section for a \
         node of the running cluster"
    )]
    NoMemberToJoin(u64),
    #[error(
        "cluster.replication must be 1 to {nodes} in a new cluster, not {replication}: list more nodes, or lower it. \
         To join a running cluster instead, use --join"
    )]
    TooFewNodes { replication: usize, nodes: usize },
}

/// The reason why a node has stopped without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stopped {
    OnRequest,
    /// The data directory records a request to rejoin. The program must start again, which frees the store.
    ToRejoin,
    /// The store has a damaged file, which it removes when it opens.
    ToRepair,
}

/// Runs a node until shutdown is requested, the cluster removes it, or it must restart. `writers` is the runtime for
/// fan-out to channels with many subscribers.
pub async fn serve(
    loaded: LoadedConfig,
    join: bool,
    exit_with_parent: bool,
    writers: Handle,
) -> Result<Stopped, ServeError> {
    let (config, own) = (loaded.config.clone(), loaded.own.clone());
    roster::check_start(&config, &own, join)?;
    let mut signals = Signals::new()?;
    let hangups = signal(SignalKind::hangup()).map_err(ServeError::Signals)?;
    // A signal that arrives while the store opens waits here.
    let reloads = signal(SignalKind::hangup()).map_err(ServeError::Signals)?;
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
        // Disable core dumps. This also stops other processes of the same user from reading this process's
        // memory and environment.
        if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
            tracing::warn!(%error, "cannot disable core dumps, which could contain secrets");
        }
    }
    let access_files = AccessFiles::open(&config)?;
    let tls = Tls::load(&config.tls, &own)?;
    // Handle SIGHUP before opening the store, which can take a long time.
    let reloading = reload_on_hangup(hangups, tls.ports().cloned().collect());
    tokio::spawn(vital::task("hangup", reloading));
    let agents = Agents::start(config.agents.clone(), config.access.is_open())?;
    let endpoints = PushEndpoints::start(&config.endpoints)?;
    let mut memory = config.memory(&own);
    if tls.clients.is_some() {
        // TLS keys and buffers double the memory per socket.
        memory.sockets /= 2;
    }
    let sockets_max = sockets_within_memory(config.limits.sockets_max, &memory);
    let sockets_max = sockets_within_open_files(sockets_max);
    // Bind before opening the store, so that a second process on the same address fails early.
    let listeners = address::for_clients(&config, &own).await?;
    let peer_listen = address::for_peers(&config, &own).await?;
    let exposure = Exposure {
        api: listeners
            .iter()
            .any(|listener| !listener.local_addr().is_ok_and(|at| at.ip().is_loopback())),
        peer: !peer_listen.ip().is_loopback(),
    };
    for warning in check::security_warnings(&config, exposure) {
        tracing::warn!("{warning}");
    }
    let counters = Arc::<Counters>::default();
    let presence = Presence::new(memory.joins + sockets_max);
    let hub = Hub::new(
        Arc::clone(&counters),
        writers,
        MemoryPool::new(memory.tails),
        presence,
    );
    let options = NodeOptions {
        join,
        ..config.node_options(&own, peer_listen, &memory, tls.peer_encryption())
    };
    let executor = Executor::new(agents.clone(), own.id, config.limits.message_bytes_max);
    let (phase, phase_seen) = watch::channel(Phase::Running);
    let node = tokio::select! {
        node = Node::start(options, hub.clone(), Arc::new(executor.clone())) => node?,
        // Nothing needs a graceful shutdown yet.
        () = wait_for_shutdown(&mut signals, exit_with_parent) => return Ok(Stopped::OnRequest),
    };
    executor.started(node.clone());
    if config
        .access
        .auth
        .as_ref()
        .is_some_and(|auth| auth.name_claim.is_some())
    {
        hub.names.enable(&node);
    }
    let pools = Pools::new(&memory, Handle::current().metrics().num_workers());
    let siblings = Siblings::new(config.tls.scheme(), config.web.page.then(|| node.roster()));
    let app = Arc::new(App {
        node: node.clone(),
        access: Access::new(config.access.clone(), access_files, node.clone()),
        tls,
        reloads: Default::default(),
        hub,
        history: History {
            node: node.clone(),
            turns: Arc::clone(&pools.reads),
            counters: Arc::clone(&counters),
        },
        watchers: Watchers::default(),
        marks: Merger::default(),
        heartbeats: Heartbeats::default(),
        agents,
        executor,
        endpoints,
        uncounted_calls: Arc::default(),
        counters,
        proxy_mistakes: Default::default(),
        limits: config.limits,
        cluster: config.cluster.clone(),
        web: config.web.clone(),
        siblings,
        supervisor: Supervisor::of_this_process().filter(|_| exit_with_parent),
        sockets: SocketSlots::new(sockets_max),
        pools,
        open: OpenConnections::new(),
        phase: phase_seen,
        close_signals: CloseSignals::new(),
    });
    profile::publish(&app, &config);
    let router = router::router(app.clone());
    let may_end = {
        let app = app.clone();
        move || app.phase() != Phase::Running
    };
    let accepting = listen::serve(listeners, app.clone(), router);
    let accepting = accord_raft::spawn(vital::lifelong("client-accept", accepting, may_end));
    let url = format!("{}://{}", config.tls.scheme(), own.api);
    let guarding = tokio::spawn(vital::task("credentials", refresh_credentials(app.clone())));
    let presence = tokio::spawn(vital::task("presence", share_presence(app.clone())));
    let watching = tokio::spawn(vital::task("memberships", watch_memberships(app.clone())));
    let beating = tokio::spawn(vital::task("heartbeats", send_heartbeats(app.clone())));
    let pushing = tokio::spawn(vital::task("pushers", push_subscriptions(app.clone())));
    let loaded = Arc::new(loaded);
    reload::guard_restarts(&app, Arc::clone(&loaded), join);
    let rejoin = Arc::new(Notify::new());
    // These end when the shutdown begins.
    let controllers = [
        node.spawn_controller(readiness::Report::new(&app, url, exit_with_parent)),
        node.spawn_controller(tails::EvictIdle(app.clone())),
        node.spawn_controller(reload::OnHangup::new(&app, reloads, &loaded)),
        node.spawn_controller(roster::Drain::new(&app, config.moves.drain_time)),
        node.spawn_controller(roster::ReportDifferences::new(&node, &loaded)),
        node.spawn_controller(empty_disk::RequestRejoin::new(&node, &loaded, &rejoin)),
    ];
    let result = tokio::select! {
        () = wait_for_shutdown(&mut signals, exit_with_parent) => Ok(Stopped::OnRequest),
        () = node.needs_restart() => Ok(Stopped::ToRepair),
        () = rejoin.notified() => {
            tracing::warn!("this node has lost its disk, and restarts in order to rejoin");
            Ok(Stopped::ToRejoin)
        }
        () = node.removed() => {
            tracing::warn!("the cluster has removed this node");
            Err(StartError::Removed(own.id).into())
        }
    };
    let restarts = matches!(result, Ok(Stopped::ToRejoin | Stopped::ToRepair));
    accord_raft::spawn(async move {
        signals.next().await;
        // The first signal only cancels a restart.
        if restarts {
            signals.next().await;
        }
        tracing::warn!("received a second signal, exiting immediately");
        accord_raft::exit(1);
    });
    controllers.iter().for_each(AbortHandle::abort);
    beating.abort();
    pushing.abort();
    // The service manager would kill a process that continues after this notice.
    if !restarts {
        Notifier::from_environment().stopping();
    }
    let is_refused = matches!(result, Err(_) | Ok(Stopped::ToRejoin));
    stop(&app, &phase, is_refused).await;
    accepting.abort();
    guarding.abort();
    presence.abort();
    watching.abort();
    result
}

async fn stop(app: &App, phase: &watch::Sender<Phase>, is_refused: bool) {
    let began = Instant::now();
    let end = began + SHUTDOWN_TIMEOUT;
    tracing::info!(connections = app.open.count(), "stopping");
    phase.send_replace(Phase::Draining);
    app.executor.stop().await;
    let (drained, _) = tokio::join!(
        tokio::time::timeout(DRAIN_MAX, app.node.drain()),
        // Clients resend the marks that this does not confirm.
        tokio::time::timeout(DRAIN_MAX, app.marks.commit_all(app)),
    );
    if drained.is_err() {
        tracing::warn!("leadership transfer timed out");
    }
    phase.send_replace(Phase::Closing);
    app.close_signals.close_all();
    if is_refused {
        // Peers refuse this node, so no request in flight can succeed. Stopping first fails them at once.
        stop_node(app, end - STORE_CLOSE_MIN).await;
        wait_for_connections(app, end).await;
    } else {
        wait_for_connections(app, end - STORE_CLOSE_MIN).await;
        stop_node(app, end).await;
    }
    let took_ms = began.elapsed().as_millis() as u64;
    tracing::info!(took_ms, "stopped");
}

async fn wait_for_connections(app: &App, deadline: Instant) {
    let closed = tokio::time::timeout_at(deadline, app.open.wait_until_closed());
    if closed.await.is_err() {
        tracing::warn!(
            connections = app.open.count(),
            "timed out waiting for connections to close"
        );
    }
}

async fn stop_node(app: &App, deadline: Instant) {
    let stopped = tokio::time::timeout_at(deadline, app.node.stop());
    if stopped.await.is_err() {
        // This is safe: acknowledged writes are fsynced, and the next start replays the journal.
        tracing::warn!("the store could not be closed in time");
    }
}

/// Handles SIGHUP. The audit log needs no reopening, because its file is opened for each batch.
async fn reload_on_hangup(mut hangups: Signal, ports: Vec<Arc<Port>>) {
    while hangups.recv().await.is_some() {
        // A panic has already been logged, and the old file stays in use.
        let _ = accord_raft::blocking(logging::reopen).await;
        tls::reload(&ports).await;
        tracing::info!("SIGHUP: checked the log file and the certificates");
    }
}

/// Keeps keys, rights and certificates up to date.
async fn refresh_credentials(app: Arc<App>) {
    tokio::join!(app.access.run(), app.tls.watch(&app.node));
}

/// Commits the read marks of sockets, and keeps `me` sockets current.
async fn watch_memberships(app: Arc<App>) {
    tokio::join!(app.marks.run(&app), app.watchers.run(&app));
}

async fn send_heartbeats(app: Arc<App>) {
    app.heartbeats.run(|| app.ready().is_ok()).await;
}

/// Exchanges presence with the other nodes, and notifies local sockets of changes.
async fn share_presence(app: Arc<App>) {
    let hub = &app.hub;
    let is_joining = |server: &_| app.pools.joins.has_waiting(Share::of_server(Some(server)));
    hub.presence.run(&app.node, &**hub, is_joining).await;
}

/// Lowers the default socket limit if that many idle sockets would not fit in memory. A non-default limit is
/// returned unchanged.
fn sockets_within_memory(sockets_max: usize, memory: &MemoryLimits) -> usize {
    if sockets_max != Limits::default().sockets_max || sockets_max <= memory.sockets {
        return sockets_max;
    }
    tracing::info!(
        sockets = memory.sockets,
        "lowered the socket limit to fit the available memory"
    );
    memory.sockets
}

/// Lowers the socket limit to fit the open file limit. Rejecting a socket is better than leaving the store
/// unable to open a file.
fn sockets_within_open_files(sockets_max: usize) -> usize {
    let Some(open_files) = process::raise_open_files() else {
        return sockets_max;
    };
    let rest = open_files
        .saturating_sub(RESERVED_FILES)
        .max(open_files / 2);
    let within = usize::try_from(rest).unwrap_or(usize::MAX).min(sockets_max);
    if within < sockets_max {
        tracing::info!(
            open_files,
            sockets = within,
            "lowered the socket limit to fit the open file limit"
        );
    }
    within
}

/// SIGTERM and SIGINT, which both request a graceful shutdown.
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    pub fn new() -> Result<Signals, ServeError> {
        Ok(Signals {
            terminate: signal(SignalKind::terminate()).map_err(ServeError::Signals)?,
            interrupt: signal(SignalKind::interrupt()).map_err(ServeError::Signals)?,
        })
    }

    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

async fn wait_for_shutdown(signals: &mut Signals, exit_with_parent: bool) {
    let parent_gone = async {
        match exit_with_parent {
            true => parent_gone().await,
            false => std::future::pending().await,
        }
    };
    tokio::select! {
        () = signals.next() => {}
        () = parent_gone => tracing::warn!("the supervisor has exited"),
    }
}

/// Waits for EOF on standard input, a pipe that the supervisor keeps open until it exits.
async fn parent_gone() {
    // Use a dedicated thread. The read cannot be cancelled, so on the runtime's blocking pool it would
    // prevent the process from exiting.
    let (gone, seen) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        let _ = gone.send(());
    });
    let _ = seen.await;
}
