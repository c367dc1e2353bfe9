//! Logs changes in readiness. Also reports them to systemd, and the first one to `accord dev`.

use std::io;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use accord_raft::Controller;
use accord_raft::Next;
use accord_raft::ReadError;
use tokio::time::Instant;

use super::notify::Notifier;
use crate::config::supervisor::READY;
use crate::ops::app::App;
use crate::ops::app::Phase;

/// The minimum interval between log lines about why the node is still not ready.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The readiness polling interval while the node is not ready. A ready node checks on every beat.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub struct Report {
    app: Arc<App>,
    url: String,
    is_supervisor_waiting: bool,
    notifier: Notifier,
    was: Option<Result<(), String>>,
    logged_at: Instant,
}

impl Report {
    pub fn new(app: &Arc<App>, url: String, has_supervisor: bool) -> Report {
        Report {
            app: Arc::clone(app),
            url,
            is_supervisor_waiting: has_supervisor,
            notifier: Notifier::from_environment(),
            was: None,
            logged_at: Instant::now(),
        }
    }

    fn log_change(&mut self, is: &Result<(), String>) {
        let was = self.was.as_ref();
        // The reason may include a progress count that changes on every poll, so rate-limit those lines.
        let is_transition = is.is_ok() || was.is_none_or(Result::is_ok);
        if was != Some(is) && (is_transition || self.logged_at.elapsed() >= LOG_INTERVAL) {
            self.logged_at = Instant::now();
            match is {
                Ok(()) => tracing::info!(url = %self.url, "ready"),
                Err(reason) if was == Some(&Ok(())) => tracing::warn!(%reason, "cannot serve"),
                Err(reason) => tracing::info!(%reason, "waiting"),
            }
        }
    }
}

impl Controller for Report {
    const NAME: &'static str = "readiness";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let is = self.app.ready();
        let has_started =
            is.is_ok() || (self.app.phase() == Phase::Running && self.app.node.caught_up().is_ok());
        self.notifier.report(&is, has_started);
        self.log_change(&is);
        if has_started && std::mem::take(&mut self.is_supervisor_waiting) {
            // This short write never blocks on the pipe. The supervisor's exit is detected elsewhere.
            let _ = writeln!(io::stdout(), "{READY}");
        }
        // Poll, because there is no notification for readiness.
        Ok(match self.was.insert(is) {
            Ok(()) => Next::At(self.app.node.next_beat()),
            Err(_) => Next::after(READY_POLL_INTERVAL),
        })
    }
}
