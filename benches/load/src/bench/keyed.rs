//! Builds `send` frames as the client libraries do when several wait: each has a random nonce, and `follows` the
//! nonce of the one before.

use super::load::Outcome;
use super::workload::Crew;

/// The number of messages after which a channel forgets a nonce.
const WINDOW_MESSAGES: u64 = 100_000;

/// Returns whether the first crew has nonces, and may not have filled their window before the measurement.
pub fn has_unfilled_window(crew: &Crew, outcome: &Outcome) -> bool {
    let (least, _) = outcome.sender_acks[0];
    let all = least.saturating_mul(crew.senders as u64);
    crew.is_keyed && all < outcome.tally.crews[0].acks + WINDOW_MESSAGES
}

/// The state of one sender.
#[derive(Debug)]
pub struct Keyed {
    random: u64,
    /// The last nonce. It is empty before the first.
    previous: Vec<u8>,
    frame: Vec<u8>,
}

impl Keyed {
    /// A nonce belongs to one user and channel, so the seed only makes the senders' nonces look different.
    pub fn new(seed: u64) -> Keyed {
        Keyed {
            random: seed,
            previous: Vec::new(),
            frame: Vec::new(),
        }
    }

    /// Returns the next frame. `body` must need no escapes in JSON.
    pub fn frame(&mut self, body: &[u8]) -> &[u8] {
        self.frame.clear();
        self.frame
            .extend_from_slice(br#"{"type":"send","message":""#);
        self.frame.extend_from_slice(body);
        if !self.previous.is_empty() {
            self.frame.extend_from_slice(br#"","follows":""#);
            self.frame.extend_from_slice(&self.previous);
        }
        self.draw_nonce();
        self.frame.extend_from_slice(br#"","nonce":""#);
        self.frame.extend_from_slice(&self.previous);
        self.frame.extend_from_slice(br#""}"#);
        &self.frame
    }

    /// Draws four 32-bit words in base 36, like the JavaScript client. The generator's state does not repeat.
    fn draw_nonce(&mut self) {
        const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
        self.previous.clear();
        for _ in 0..4 {
            self.random = self
                .random
                .wrapping_mul(0x5851_f42d_4c95_7f2d)
                .wrapping_add(1);
            let mut word = (self.random >> 32) as usize;
            while word > 0 {
                self.previous.push(DIGITS[word % DIGITS.len()]);
                word /= DIGITS.len();
            }
            self.previous.push(b'-');
        }
        self.previous.pop();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;

    use super::*;

    #[test]
    fn each_frame_has_a_new_nonce_and_follows_the_last() {
        let (mut keyed, mut previous, mut nonces) = (Keyed::new(1), Value::Null, BTreeSet::new());
        for _ in 0..1_000 {
            let frame: Value = serde_json::from_slice(keyed.frame(b"text")).unwrap();
            assert_eq!(
                (&frame["type"], &frame["message"]),
                (&"send".into(), &"text".into())
            );
            assert_eq!(frame["follows"], previous);
            previous = frame["nonce"].clone();
            let nonce = previous.as_str().unwrap();
            assert_eq!(nonce.split('-').count(), 4);
            assert!(nonces.insert(nonce.to_owned()));
        }
    }
}
