//! Distinguishes a closed terminal from a SIGHUP sent by a hook, such as log rotation.
//!
//! The signal is not forwarded to the nodes. They log through the supervisor and detect new certificates
//! themselves.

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

/// Installs a SIGHUP handler. The returned future completes once SIGHUP has arrived and the terminal has
/// closed, in either order. It never completes without a terminal, as under `nohup`.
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
        // Use a dedicated thread, because `poll` cannot be cancelled.
        std::thread::spawn(move || {
            // `poll` reports POLLHUP even with an empty event mask.
            let mut watched = [PollFd::new(&terminal, PollFlags::empty())];
            let _ = retry_on_intr(|| poll(&mut watched, None));
            let _ = closed.send(());
        });
        let _ = seen.await;
    })
}
