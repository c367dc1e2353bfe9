//! Tells a closed terminal from a SIGHUP that a hook has sent.
//!
//! The nodes need no signal passed on: they log to the supervisor, and notice new certificates by themselves.

use std::future::pending;
use std::io;
use std::io::IsTerminal as _;

use rustix::event::PollFd;
use rustix::event::PollFlags;
use rustix::event::poll;
use rustix::io::retry_on_intr;
use rustix::stdio;
use tokio::signal::unix::SignalKind;
use tokio::signal::unix::signal;
use tokio::sync::oneshot;

/// Handles SIGHUP from now on. The future completes when one has come and the terminal is closed, in either order.
/// Without a terminal, as under `nohup`, it never does.
pub fn terminal_closed() -> io::Result<impl Future<Output = ()>> {
    let mut hangups = signal(SignalKind::hangup())?;
    let streams = [stdio::stdin(), stdio::stdout(), stdio::stderr()];
    let terminal = streams.into_iter().find(|stream| stream.is_terminal());
    Ok(async move {
        let Some(terminal) = terminal else {
            return pending().await;
        };
        hangups.recv().await;
        let (closed, seen) = oneshot::channel();
        // A thread of its own, because the wait cannot be cancelled.
        std::thread::spawn(move || {
            // A hang-up is reported without being asked for.
            let mut watched = [PollFd::new(&terminal, PollFlags::empty())];
            let _ = retry_on_intr(|| poll(&mut watched, None));
            let _ = closed.send(());
        });
        let _ = seen.await;
    })
}
