//! Detects dead clients with pings. The caller passes in the time.

use std::time::Duration;

use tokio::time::Instant;

/// The idle time after which a socket is pinged.
pub const IDLE_MAX: Duration = Duration::from_secs(30);
/// The time after a ping at which a silent socket is closed.
pub const ANSWER_MAX: Duration = Duration::from_secs(60);

/// The keepalive state of one socket.
#[derive(Debug)]
pub struct Liveness {
    heard_at: Instant,
    pinged_at: Option<Instant>,
}

/// The result of a liveness check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    Fine,
    Ping,
    Silent,
}

impl Liveness {
    pub fn new(now: Instant) -> Liveness {
        Liveness {
            heard_at: now,
            pinged_at: None,
        }
    }

    /// Records that a frame arrived from the client.
    pub fn heard(&mut self, now: Instant) {
        self.heard_at = now;
        self.pinged_at = None;
    }

    pub fn check(&mut self, now: Instant) -> Check {
        if now < self.due() {
            return Check::Fine;
        }
        if self.pinged_at.is_some() {
            return Check::Silent;
        }
        self.pinged_at = Some(now);
        Check::Ping
    }

    /// Returns the time of the next check.
    pub fn due(&self) -> Instant {
        match self.pinged_at {
            Some(pinged_at) => pinged_at + ANSWER_MAX,
            None => self.heard_at + IDLE_MAX,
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
        assert_eq!(liveness.check(start + IDLE_MAX / 2), Check::Fine);
        let pinged = start + IDLE_MAX;
        assert_eq!(liveness.check(pinged), Check::Ping);
        assert_eq!(liveness.due(), pinged + ANSWER_MAX);
        assert_eq!(liveness.check(pinged + ANSWER_MAX / 2), Check::Fine);
        let mut answered = Liveness { ..liveness };
        answered.heard(pinged + ANSWER_MAX / 2);
        assert_eq!(
            answered.check(pinged + ANSWER_MAX / 2 + IDLE_MAX),
            Check::Ping
        );
        let mut silent = Liveness {
            heard_at: start,
            pinged_at: Some(pinged),
        };
        assert_eq!(silent.check(pinged + ANSWER_MAX), Check::Silent);
    }
}
