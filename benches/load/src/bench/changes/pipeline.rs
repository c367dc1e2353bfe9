//! A blocking rich socket that keeps a window of writes in flight. Any refused write fails the case.

use std::io;
use std::io::Read as _;
use std::io::Write as _;
use std::net::TcpStream;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;

use serde::Deserialize;

use crate::bench::wire;
use crate::bench::wire::Split;
use crate::tls::Cipher;
use crate::tls::Trust;

const MASK: u32 = 0x5a3c_96e1;
const READ_BYTES: usize = 64 << 10;
/// A node stops reading a socket with more unacknowledged writes, and a blocking write could then deadlock.
const WINDOW_MAX: usize = 100;

/// Counts the sockets, so that each has its own range of nonces.
static SOCKETS: AtomicU64 = AtomicU64::new(0);

pub struct Pipeline {
    stream: TcpStream,
    cipher: Option<Cipher>,
    window: usize,
    /// Received bytes that are not yet a whole frame.
    incoming: Vec<u8>,
    outgoing: Vec<u8>,
    buffer: Vec<u8>,
    nonce: u64,
}

#[derive(Deserialize)]
struct Ack {
    seq: u64,
}

impl Pipeline {
    pub fn open(
        address: &str,
        target: &str,
        trust: Option<&Trust>,
        window: usize,
    ) -> io::Result<Pipeline> {
        let (stream, cipher, incoming) = wire::open_rich(address, target, trust)?;
        stream.set_nonblocking(false)?;
        Ok(Pipeline {
            stream,
            cipher,
            window: window.min(WINDOW_MAX),
            incoming,
            outgoing: Vec::new(),
            buffer: vec![0; READ_BYTES],
            nonce: SOCKETS.fetch_add(1, Ordering::Relaxed) << 32,
        })
    }

    /// Sends the writes, each given as the fields of its frame, and calls `on_ack` with each acknowledgement.
    pub fn run(
        &mut self,
        mut writes: impl Iterator<Item = String>,
        mut on_ack: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        let mut in_flight = 0;
        loop {
            for fields in writes.by_ref().take(self.window - in_flight) {
                self.nonce += 1;
                let frame = format!(r#"{{{fields},"nonce":"{}"}}"#, self.nonce);
                wire::write_text(&mut self.outgoing, MASK, frame.as_bytes());
                in_flight += 1;
            }
            if in_flight == 0 {
                return Ok(());
            }
            self.exchange()?;
            let acks = self.take_acks(&mut on_ack)?;
            in_flight = (in_flight.checked_sub(acks))
                .ok_or_else(|| io::Error::other("a write was acknowledged twice"))?;
        }
    }

    /// Posts the texts, and returns their seqs.
    pub fn post(&mut self, texts: impl Iterator<Item = String>) -> io::Result<Vec<u64>> {
        self.seqs(texts.map(|text| send(&text)))
    }

    /// Opens a streamed message, and returns its seq.
    pub fn open_stream(&mut self) -> io::Result<u64> {
        let open = r#""type":"send","message":"","streaming":true"#.to_owned();
        Ok(self.seqs(std::iter::once(open))?[0])
    }

    fn seqs(&mut self, writes: impl Iterator<Item = String>) -> io::Result<Vec<u64>> {
        let mut acks = Vec::new();
        self.run(writes, |ack| acks.push(serde_json::from_slice::<Ack>(ack)))?;
        acks.into_iter().map(|ack| Ok(ack?.seq)).collect()
    }

    /// Writes all queued frames, and then reads once.
    fn exchange(&mut self) -> io::Result<()> {
        let length = match &mut self.cipher {
            Some(cipher) => {
                let mut stream = cipher.blocking(&mut self.stream);
                stream.write_all(&self.outgoing)?;
                stream.read(&mut self.buffer)?
            }
            None => {
                self.stream.write_all(&self.outgoing)?;
                self.stream.read(&mut self.buffer)?
            }
        };
        self.outgoing.clear();
        self.incoming.extend_from_slice(&self.buffer[..length]);
        match length {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    fn take_acks(&mut self, on_ack: &mut impl FnMut(&[u8])) -> io::Result<usize> {
        let mut rest = self.incoming.as_slice();
        let mut acks = 0;
        loop {
            rest = match wire::split(rest) {
                Split::Text(frame, _) if frame.starts_with(br#"{"type":"error""#) => {
                    return Err(io::Error::other(String::from_utf8_lossy(frame)));
                }
                Split::Text(frame, after) => {
                    if frame.starts_with(br#"{"type":"ack""#) {
                        on_ack(frame);
                        acks += 1;
                    }
                    after
                }
                Split::Ping(payload, after) => {
                    wire::write_pong(&mut self.outgoing, MASK, payload);
                    after
                }
                Split::Pong(after) => after,
                Split::Partial => break,
                Split::Close | Split::Wrong => {
                    return Err(io::Error::other("the node closed the socket"));
                }
            };
        }
        let used = self.incoming.len() - rest.len();
        self.incoming.drain(..used);
        Ok(acks)
    }
}

pub fn send(text: &str) -> String {
    format!(r#""type":"send","message":"{text}""#)
}

pub fn edit(seq: u64, text: &str) -> String {
    format!(r#""type":"edit","seq":{seq},"message":"{text}""#)
}

pub fn react(seq: u64, on: bool) -> String {
    format!(r#""type":"react","seq":{seq},"key":"👍","on":{on}"#)
}

pub fn append(seq: u64, index: usize, text: &str, end: bool) -> String {
    format!(r#""type":"append","seq":{seq},"index":{index},"text":"{text}","end":{end}"#)
}
