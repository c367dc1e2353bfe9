//! Detects dead clients with pings. The caller passes in the time.

use std::time::Duration;

use tokio::time::Instant;

/// The idle time after which a socket is pinged.
pub const PING_AFTER_IDLE: Duration = Duration::from_secs(30);
/// The time after a ping at which a silent socket is closed.
pub const PONG_TIMEOUT: Duration = Duration::from_secs(60);

/// The keepalive state of one socket.
#[derive(Debug)]
pub struct Liveness {
    last_activity: Instant,
    pinged_at: Option<Instant>,
}

/// The result of a liveness check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    Alive,
    Ping,
    TimedOut,
}

impl Liveness {
    pub fn new(now: Instant) -> Liveness {
        Liveness {
            last_activity: now,
            pinged_at: None,
        }
    }

    /// Records that a frame arrived from the client.
    pub fn record_activity(&mut self, now: Instant) {
        self.last_activity = now;
        self.pinged_at = None;
    }

    pub fn check(&mut self, now: Instant) -> Check {
        if now < self.due() {
            return Check::Alive;
        }
        if self.pinged_at.is_some() {
            return Check::TimedOut;
        }
        self.pinged_at = Some(now);
        Check::Ping
    }

    /// Returns the time of the next check.
    pub fn due(&self) -> Instant {
        match self.pinged_at {
            Some(pinged_at) => pinged_at + PONG_TIMEOUT,
            None => self.last_activity + PING_AFTER_IDLE,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_sockets_are_pinged_and_silent_ones_given_up() {
        let start = Instant::now();
        let mut liveness = Liveness::new(start);
        assert_eq!(liveness.check(start + PING_AFTER_IDLE / 2), Check::Alive);
        let pinged = start + PING_AFTER_IDLE;
        assert_eq!(liveness.check(pinged), Check::Ping);
        assert_eq!(liveness.due(), pinged + PONG_TIMEOUT);
        assert_eq!(liveness.check(pinged + PONG_TIMEOUT / 2), Check::Alive);
        let mut answered = Liveness { ..liveness };
        answered.record_activity(pinged + PONG_TIMEOUT / 2);
        assert_eq!(
            answered.check(pinged + PONG_TIMEOUT / 2 + PING_AFTER_IDLE),
            Check::Ping
        );
        let mut silent = Liveness {
            last_activity: start,
            pinged_at: Some(pinged),
        };
        assert_eq!(silent.check(pinged + PONG_TIMEOUT), Check::TimedOut);
    }
}
