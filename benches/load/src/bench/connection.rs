//! One user's socket: what it sends when, and what it makes of what comes.

use std::io;
use std::io::Write as _;
use std::net::TcpStream;
use std::os::fd::AsFd as _;

use rustix::io::Errno;

use super::checks::Arrival;
use super::checks::Seen;
use super::keyed::Keyed;
use super::plan::Plan;
use super::plan::Seating;
use super::receive::Receive;
use super::receive::Received;
use super::stamp;
use super::stamp::Said;
use super::stamp::Stamp;
use super::tally::Tally;
use super::wire;
use super::wire::Split;
use super::workload::Pace;
use crate::tls::Cipher;

/// Bytes that may wait to be written. A sender with a rate that has more goes on when they are gone,
/// and its messages are late.
const OUT_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    cipher: Option<Cipher>,
    pub channel: usize,
    pub user: usize,
    crew: usize,
    node: usize,
    /// The beginning of a frame whose rest has not come.
    left: Vec<u8>,
    out: Vec<u8>,
    written: usize,
    mask: u32,
    sender: Option<Sender>,
    seen: Option<Seen>,
    open: bool,
}

#[derive(Debug)]
struct Sender {
    /// Messages that may be unacknowledged, if that is what holds it back.
    window: Option<u32>,
    period_ns: u64,
    due_ns: u64,
    /// Number of the next message.
    next: u32,
    /// Number of the next message to be answered: answers come in the order of sends.
    next_answer: u32,
    acked: u32,
    keyed: Option<Keyed>,
}

/// What a socket reports at the end.
#[derive(Debug)]
pub struct Ended {
    pub channel: usize,
    pub crew: usize,
    pub seen: Option<Seen>,
    /// Messages sent and acknowledged, if it sends.
    pub sent: Option<(u64, u64)>,
}

impl Connection {
    /// Connects the user of a channel, and waits for the upgrade.
    pub fn open(seating: &Seating, channel: usize, user: usize) -> io::Result<Connection> {
        let crew = seating.crew_of(channel);
        let node = seating.node_of(channel, user);
        let receive = match crew.receives(user) {
            true => "",
            false => "&receive=false",
        };
        let path = &seating.channels[channel].path;
        let target = format!("{path}/connect?username=user{user}{receive}");
        let open = match crew.is_keyed {
            true => wire::open_rich,
            false => wire::open,
        };
        let (stream, cipher, left) = open(&seating.nodes[node], &target, seating.trust.as_ref())?;
        let (period_ns, phase_ns) = crew.period_and_phase_ns(channel, user).unwrap_or_default();
        let window = match crew.pace {
            Pace::Closed { window } => Some(window),
            Pace::Rate { .. } => None,
        };
        let sender = (user < crew.senders).then_some(Sender {
            window,
            period_ns,
            due_ns: phase_ns,
            next: 0,
            next_answer: 0,
            acked: 0,
            keyed: crew.is_keyed.then(|| Keyed::new(user as u64)),
        });
        Ok(Connection {
            stream,
            cipher,
            channel,
            user,
            crew: seating.channels[channel].crew,
            node,
            left,
            out: Vec::new(),
            written: 0,
            // Differs from socket to socket and message to message; nobody has to be kept from
            // guessing it, since no browser and no proxy is involved.
            mask: 0x9e37_79b9 ^ ((channel as u32) << 16) ^ user as u32,
            seen: crew.receives(user).then(|| Seen::new(crew.senders)),
            sender,
            open: true,
        })
    }

    /// Begins to send at this time, if it sends.
    pub fn start_at(&mut self, start_ns: u64) {
        if let Some(sender) = &mut self.sender {
            sender.due_ns += start_ns;
        }
    }

    pub fn stream(&self) -> &TcpStream {
        &self.stream
    }

    pub fn is_open(&self) -> bool {
        self.open
    }

    pub fn has_more_to_write(&self) -> bool {
        self.written < self.out.len()
            || self
                .cipher
                .as_ref()
                .is_some_and(Cipher::has_records_to_send)
    }

    /// When it sends next, if it has a rate.
    pub fn due_ns(&self) -> Option<u64> {
        let sender = self
            .sender
            .as_ref()
            .filter(|sender| sender.window.is_none())?;
        self.open.then_some(sender.due_ns)
    }

    pub fn sends(&self) -> bool {
        self.sender.is_some()
    }

    pub fn sent(&self) -> u64 {
        self.sender.as_ref().map_or(0, |sender| sender.next.into())
    }

    /// Nothing that it waits for can still come.
    pub fn is_settled(&self, plan: &Plan) -> bool {
        let answered = self
            .sender
            .as_ref()
            .is_none_or(|sender| sender.next_answer == sender.next);
        let received = || match (&self.seen, plan.sent(self.channel)) {
            (Some(seen), Some(sent)) => seen.received() >= sent,
            (Some(_), None) => false,
            (None, _) => true,
        };
        !self.open || answered && received()
    }

    /// Puts what is due in line; `body` is a message of the right length to be stamped.
    pub fn compose(&mut self, plan: &Plan, now_ns: u64, body: &mut [u8]) {
        if now_ns >= plan.end_ns || !self.open {
            return;
        }
        let Some(sender) = &mut self.sender else {
            return;
        };
        loop {
            let due_ns = match sender.window {
                Some(window) if sender.next - sender.next_answer < window => now_ns,
                None if sender.due_ns <= now_ns && self.out.len() < OUT_BYTES_MAX => sender.due_ns,
                _ => return,
            };
            let stamp = Stamp {
                channel: self.channel as u16,
                user: self.user as u16,
                number: sender.next,
                due_ns,
            };
            stamp.write(body);
            self.mask = self
                .mask
                .wrapping_mul(0x0019_660d)
                .wrapping_add(0x3c6e_f35f);
            let text = match &mut sender.keyed {
                Some(keyed) => keyed.frame(body),
                None => body,
            };
            wire::write_text(&mut self.out, self.mask, text);
            sender.next += 1;
            sender.due_ns += sender.period_ns;
        }
    }

    /// Writes what is in line, as far as the connection takes it.
    pub fn flush(&mut self, tally: &mut Tally) {
        while self.open && self.has_more_to_write() {
            match self.write() {
                Ok(0) => self.lose(tally),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => self.lose(tally),
            }
        }
        self.out.clear();
        self.written = 0;
    }

    /// One write to the socket; returns the bytes that it took.
    fn write(&mut self) -> io::Result<usize> {
        let waiting = &self.out[self.written..];
        if let Some(cipher) = &mut self.cipher {
            self.written += cipher.encrypt(waiting)?;
            return cipher.send(&self.stream);
        }
        let written = (&self.stream).write(waiting)?;
        self.written += written;
        Ok(written)
    }

    /// Where bytes are to be received, in a buffer of the thread's: sockets keep only what is no whole frame yet.
    pub fn receive<'a>(&'a self, buffer: &'a mut [u8]) -> Receive<'a> {
        let (kept, channel) = buffer.split_at_mut(self.left.len());
        kept.copy_from_slice(&self.left);
        Receive(self.stream.as_fd(), channel)
    }

    /// Takes what came there by `now_ns`; true if there may be more.
    pub fn take(
        &mut self,
        plan: &Plan,
        tally: &mut Tally,
        received: Received,
        buffer: &[u8],
        now_ns: u64,
    ) -> bool {
        let end = match received {
            Ok(received) if received > 0 => self.left.len() + received,
            Err(Errno::AGAIN) => return false,
            Err(Errno::INTR) => return true,
            Ok(_) | Err(_) => {
                self.lose(tally);
                return false;
            }
        };
        if let Some(cipher) = &mut self.cipher {
            let mut plain = std::mem::take(&mut self.left);
            if cipher
                .decrypt(&buffer[plain.len()..end], &mut plain)
                .is_err()
            {
                self.lose(tally);
                return false;
            }
            let rest = self.take_frames(plan, tally, &plain, now_ns).len();
            plain.drain(..plain.len() - rest);
            self.left = plain;
        } else {
            let rest = self.take_frames(plan, tally, &buffer[..end], now_ns);
            self.left.clear();
            self.left.extend_from_slice(rest);
        }
        end == buffer.len()
    }

    /// Takes the whole frames, and returns what follows them.
    fn take_frames<'a>(
        &mut self,
        plan: &Plan,
        tally: &mut Tally,
        mut rest: &'a [u8],
        now_ns: u64,
    ) -> &'a [u8] {
        while self.open {
            match wire::split(rest) {
                Split::Text(text, after) => {
                    self.handle_frame(plan, tally, stamp::understand(text), now_ns);
                    rest = after;
                }
                Split::Ping(payload, after) => {
                    wire::write_pong(&mut self.out, self.mask, payload);
                    rest = after;
                }
                Split::Pong(after) => rest = after,
                Split::Partial => break,
                Split::Close | Split::Wrong => self.lose(tally),
            }
        }
        rest
    }

    /// Says goodbye, without waiting for an answer.
    pub fn close(mut self, plan: &Plan, tally: &mut Tally) -> Ended {
        if self.open {
            wire::write_close(&mut self.out, self.mask);
            self.flush(&mut Tally::default());
        }
        let counts = |sender: &Sender| (u64::from(sender.next), u64::from(sender.acked));
        if let Some(sender) = &self.sender {
            tally.faults.unacked += u64::from(sender.next - sender.next_answer);
            plan.set_acked(self.channel, self.user, sender.acked);
        }
        Ended {
            channel: self.channel,
            crew: self.crew,
            sent: self.sender.as_ref().map(counts),
            seen: self.seen,
        }
    }

    fn handle_frame(&mut self, plan: &Plan, tally: &mut Tally, said: Said, now_ns: u64) {
        match said {
            Said::Ack(stamp) => self.take_ack(plan, tally, &stamp, now_ns),
            Said::Message(stamp) => self.take_message(plan, tally, &stamp, now_ns),
            Said::Refused => {
                tally.faults.refused += 1;
                if let Some(sender) = &mut self.sender {
                    sender.next_answer = sender.next.min(sender.next_answer + 1);
                }
            }
            Said::Hello => {}
            Said::Nonsense => tally.faults.odd_frames += 1,
        }
    }

    fn take_ack(&mut self, plan: &Plan, tally: &mut Tally, stamp: &Stamp, now_ns: u64) {
        let mine =
            usize::from(stamp.channel) == self.channel && usize::from(stamp.user) == self.user;
        let sender = self
            .sender
            .as_mut()
            .filter(|sender| mine && (sender.next_answer..sender.next).contains(&stamp.number));
        let Some(sender) = sender else {
            tally.faults.odd_frames += 1;
            return;
        };
        // Those skipped will not be answered any more.
        let skipped = stamp.number - sender.next_answer;
        tally.faults.odd_frames += u64::from(skipped > 0);
        tally.faults.unacked += u64::from(skipped);
        sender.next_answer = stamp.number + 1;
        sender.acked += 1;
        tally.acked(self.crew, plan, stamp.due_ns, now_ns);
    }

    fn take_message(&mut self, plan: &Plan, tally: &mut Tally, stamp: &Stamp, now_ns: u64) {
        let Some(seen) = &mut self.seen else {
            tally.faults.unasked += 1;
            return;
        };
        let turn = match usize::from(stamp.channel) == self.channel {
            true => seen.take(stamp.user, stamp.number),
            false => None,
        };
        match turn {
            Some(Arrival::Next) => {}
            Some(Arrival::Late) => tally.faults.out_of_order += 1,
            Some(Arrival::Repeated) => {
                tally.faults.duplicates += 1;
                return;
            }
            None => {
                tally.faults.odd_frames += 1;
                return;
            }
        }
        let same_node = plan.seating.node_of(self.channel, stamp.user.into()) == self.node;
        tally.delivered(self.crew, plan, same_node, stamp.due_ns, now_ns);
    }

    fn lose(&mut self, tally: &mut Tally) {
        tally.faults.lost_connections += 1;
        self.open = false;
    }
}
