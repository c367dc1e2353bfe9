//! The child process of one node.

use std::io;
use std::path::Path;
use std::process::Stdio;

use rustix::process::Pid;
use rustix::process::Signal;
use rustix::process::kill_process_group;
use tokio::io::AsyncBufReadExt as _;
use tokio::io::AsyncRead;
use tokio::io::BufReader;
use tokio::process::Command;
use tokio::sync::mpsc;

use super::Event;
use crate::config::node::NodeConfig;
use crate::config::supervisor;
use crate::config::supervisor::READY;
use crate::config::supervisor::SupervisorCommand;

/// Per-node overrides. Children do not inherit them, because every node would get the same value.
const NOT_INHERITED: [&str; 7] = [
    "ACCORD_API",
    "ACCORD_API_LISTEN",
    "ACCORD_PEER",
    "ACCORD_PEER_LISTEN",
    "ACCORD_DATA_DIR",
    "ACCORD_ZONE",
    "ACCORD_JOIN",
];

/// A handle to a node's process. The process may already have exited.
#[derive(Debug)]
pub struct Child {
    pid: u32,
    signals: mpsc::Sender<Signal>,
}

impl Child {
    /// Spawns a node. Its log lines, readiness and exit are reported on `events`.
    pub fn start(
        config_path: &Path,
        node: &NodeConfig,
        events: mpsc::Sender<Event>,
    ) -> io::Result<Child> {
        Child::start_with_orders(config_path, node, false, events, None)
    }

    /// Like `start`. With `orders`, the node's web page can also control nodes. `join` passes `--join`.
    pub fn start_with_orders(
        config_path: &Path,
        node: &NodeConfig,
        join: bool,
        events: mpsc::Sender<Event>,
        orders: Option<mpsc::Sender<SupervisorCommand>>,
    ) -> io::Result<Child> {
        let mut command = Command::new(std::env::current_exe()?);
        command
            .arg("serve")
            .arg("--config")
            .arg(config_path)
            .args(["--node", &node.id.to_string()])
            .arg("--exit-with-parent")
            .args(join.then_some("--join"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            // Use a new process group, so that Ctrl-C reaches only the supervisor, which then stops the
            // nodes gracefully.
            .process_group(0)
            .kill_on_drop(true);
        for name in NOT_INHERITED {
            command.env_remove(name);
        }
        if orders.is_some() {
            command.env(supervisor::VARIABLE, std::process::id().to_string());
        }
        let child = command.spawn()?;
        let pid = child
            .id()
            .ok_or_else(|| io::Error::other("the process exited immediately"))?;
        // If the queue is full, further signals are redundant and can be dropped.
        let (signals, signalled) = mpsc::channel(4);
        accord_raft::spawn(watch(child, pid, node.id, signalled, events, orders));
        Ok(Child { pid, signals })
    }

    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Sends SIGKILL, which simulates a crash.
    pub fn kill(&self) {
        let _ = self.signals.try_send(Signal::KILL);
    }

    /// Sends SIGTERM, which requests a graceful shutdown.
    pub fn terminate(&self) {
        let _ = self.signals.try_send(Signal::TERM);
    }
}

async fn watch(
    mut child: tokio::process::Child,
    pid: u32,
    node: u64,
    mut signalled: mpsc::Receiver<Signal>,
    events: mpsc::Sender<Event>,
    orders: Option<mpsc::Sender<SupervisorCommand>>,
) {
    // Keep the pipe open: the child treats EOF as the supervisor's exit.
    let _stdin = child.stdin.take();
    let out = child
        .stdout
        .take()
        .map(|out| forward_output(node, out, &events, orders));
    // Never parse stderr as supervisor commands, because the log may quote client input.
    let err = child
        .stderr
        .take()
        .map(|err| forward_output(node, err, &events, None));
    let status = loop {
        tokio::select! {
            status = child.wait() => break status.ok(),
            Some(signal) = signalled.recv() => send(pid, signal),
        }
    };
    // Forward the remaining output before reporting the exit.
    for lines in [out, err].into_iter().flatten() {
        let _ = lines.await;
    }
    let _ = events.send(Event::Ended { node, status }).await;
}

/// Signals the child's process group. The child has not been reaped yet, so its PID cannot have been reused.
fn send(pid: u32, signal: Signal) {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    if let Some(pid) = pid {
        // This fails only if the process has exited, which is reported separately.
        let _ = kill_process_group(pid, signal);
    }
}

fn forward_output(
    node: u64,
    stream: impl AsyncRead + Unpin + Send + 'static,
    events: &mpsc::Sender<Event>,
    orders: Option<mpsc::Sender<SupervisorCommand>>,
) -> tokio::task::JoinHandle<()> {
    let events = events.clone();
    accord_raft::spawn(async move {
        let mut lines = BufReader::new(stream).lines();
        while let Ok(Some(text)) = lines.next_line().await {
            if let Some((orders, order)) = orders.as_ref().zip(SupervisorCommand::parse(&text)) {
                // Drop the command if the queue is full. The node must never block on its pipe.
                let _ = orders.try_send(order);
                continue;
            }
            let event = match text.as_str() {
                READY => Event::Ready { node },
                _ => Event::Line { node, text },
            };
            if events.send(event).await.is_err() {
                return;
            }
        }
    })
}
