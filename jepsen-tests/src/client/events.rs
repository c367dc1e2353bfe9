//! A client of the server-sent events of a channel, written by hand as `EventSource` would read them.
//!
//! It asks in HTTP/1.0, so that the answer comes without a transfer encoding and ends with the
//! connection. Waiting for an event has a bound.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

use super::access::{Access, Stream};
use super::answers::{self, Carrier};
use super::wire::{ChannelRef, Frame, Kind, Message};

const EVENT_MAX: Duration = Duration::from_secs(20);

/// One event: its data as a frame, and its id if it has one.
#[derive(Debug, Clone)]
pub struct SseEvent {
    /// The id, if it is a `seq`.
    pub id: Option<u64>,
    /// The id as it was sent: `ERA:POS` on a stream with `changes`.
    pub raw_id: Option<String>,
    pub frame: Frame,
}

/// An open stream.
pub struct Events {
    lines: BufReader<Box<dyn Stream>>,
}

impl Events {
    /// Asks for what follows `last_event_id`, or for what is new.
    ///
    /// # Errors
    /// The status of an answer that is not 200, or 0 with the text of what failed.
    pub async fn open(
        address: SocketAddr,
        channel: &ChannelRef,
        last_event_id: Option<u64>,
    ) -> Result<Events, (u16, String)> {
        Events::open_at(
            address,
            &format!("{}/events", channel.path()),
            last_event_id,
        )
        .await
    }

    /// The same by path and query.
    ///
    /// # Errors
    /// See [`Events::open`].
    pub async fn open_at(
        address: SocketAddr,
        target: &str,
        last_event_id: Option<u64>,
    ) -> Result<Events, (u16, String)> {
        let id = last_event_id.map(|id| id.to_string());
        let header = id.as_deref().map(|id| ("Last-Event-ID", id));
        Events::open_with(&Access::default(), address, target, header.as_slice()).await
    }

    /// The same with TLS or a token, and with any headers.
    ///
    /// # Errors
    /// See [`Events::open`].
    pub async fn open_with(
        access: &Access,
        address: SocketAddr,
        target: &str,
        headers: &[(&str, &str)],
    ) -> Result<Events, (u16, String)> {
        let opening = Box::pin(async {
            let mut stream = access
                .connect(&address.ip().to_string(), address.port())
                .await?;
            let mut request = format!("GET {target} HTTP/1.0\r\nHost: {address}\r\n");
            for (name, value) in access.headers(headers) {
                request.push_str(&format!("{name}: {value}\r\n"));
            }
            request.push_str("\r\n");
            stream.write_all(request.as_bytes()).await?;
            stream.flush().await?;
            let mut lines = BufReader::new(stream);
            let mut status = String::new();
            lines.read_line(&mut status).await?;
            let mut head = String::new();
            while lines.read_line(&mut head).await? > 2 {}
            Ok::<_, std::io::Error>((lines, status))
        });
        let opened = tokio::time::timeout(EVENT_MAX, opening).await;
        let opened = opened.map_err(|_| (0, "no answer".to_owned()))?;
        let (lines, status) = opened.map_err(|error| (0, error.to_string()))?;
        let code = status.split(' ').nth(1).and_then(|code| code.parse().ok());
        match code {
            Some(200) => Ok(Events { lines }),
            code => Err((code.unwrap_or(0), status)),
        }
    }

    /// The next event; comments are skipped.
    ///
    /// # Errors
    /// What is wrong with the stream, its end included.
    pub async fn next(&mut self) -> Result<SseEvent, String> {
        let reading = tokio::time::timeout(EVENT_MAX, self.read());
        reading.await.map_err(|_| "no event".to_owned())?
    }

    async fn read(&mut self) -> Result<SseEvent, String> {
        let (mut raw_id, mut data) = (None, String::new());
        loop {
            let mut line = String::new();
            let read = self.lines.read_line(&mut line).await;
            if read.map_err(|error| error.to_string())? == 0 {
                return Err("the stream has ended".to_owned());
            }
            let line = line.trim_end_matches(['\r', '\n']);
            if let Some(value) = line.strip_prefix("id: ") {
                raw_id = Some(value.to_owned());
            } else if let Some(value) = line.strip_prefix("data: ") {
                data.push_str(value);
            } else if line.is_empty() && !data.is_empty() {
                let frame = Frame::parse(&data)?;
                answers::note_frame(Carrier::EventStream, &frame.raw);
                let id = raw_id.as_deref().and_then(|id| id.parse().ok());
                return Ok(SseEvent { id, raw_id, frame });
            }
        }
    }

    /// The next message and its event's id; other events are skipped.
    ///
    /// # Errors
    /// See [`Events::next`].
    pub async fn message(&mut self) -> Result<(u64, Message), String> {
        loop {
            let event = self.next().await?;
            if let Kind::Message(message) = event.frame.kind {
                let id = event.id.ok_or("a message without an id")?;
                return Ok((id, message));
            }
        }
    }
}
