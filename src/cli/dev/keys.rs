//! Reads single key presses from the terminal.

use std::io;
use std::io::IsTerminal as _;
use std::io::Read as _;

use rustix::termios::LocalModes;
use rustix::termios::OptionalActions;
use rustix::termios::Termios;
use rustix::termios::tcgetattr;
use rustix::termios::tcsetattr;
use tokio::sync::mpsc;

use super::Event;

/// A guard that keeps the terminal in non-canonical mode, and restores its settings on drop.
#[derive(Debug)]
pub struct Keys {
    before: Termios,
}

impl Keys {
    /// Starts sending key presses to `events`. Returns `None` if there is no terminal.
    pub fn take(events: &mpsc::Sender<Event>) -> Option<Keys> {
        if !io::stdin().is_terminal() || !io::stdout().is_terminal() {
            return None;
        }
        let before = tcgetattr(io::stdin()).ok()?;
        let mut modes = before.clone();
        // Disable line buffering and echo. Ctrl-C and newline translation keep working.
        modes.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
        tcsetattr(io::stdin(), OptionalActions::Now, &modes).ok()?;
        let events = events.clone();
        // Use a dedicated thread, because a terminal read cannot be cancelled.
        std::thread::spawn(move || {
            for byte in io::stdin().lock().bytes() {
                let Ok(byte) = byte else {
                    return;
                };
                if events.blocking_send(Event::Key(byte.into())).is_err() {
                    return;
                }
            }
        });
        Some(Keys { before })
    }
}

impl Drop for Keys {
    fn drop(&mut self) {
        // If the terminal is closed, there is nothing to restore.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.before);
    }
}
