//! `accord send --stream`: appends standard input to a streamed message as it arrives.
//!
//! One append is in flight at a time, and the next one holds whatever has arrived meanwhile. A node ignores a
//! repeated index, so a retry on another node adds no text twice.

use std::io::Read as _;

use reqwest::Method;
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::signal::unix::SignalKind;
use tokio::signal::unix::signal;

use super::channel::Channel;
use super::channel::author_query;
use super::error::Error;
use super::http::Request;
use super::input;
use super::message::Message;

/// The size of one read. An append holds about two of them at most, which fits the default limits of a message
/// and of a request even if every byte is escaped.
const CHUNK_BYTES: usize = 4 << 10;

/// Opens a message with `open`, streams into it, and returns it. After an error or a signal, the message is
/// marked as interrupted, so that readers do not wait for more.
pub async fn run(
    channel: &Channel<'_>,
    user: Option<&str>,
    open: impl Future<Output = Result<Message, Error>>,
) -> Result<Message, Error> {
    let seq = open.await?.seq;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let request = |action: &str| {
        let path = format!(
            "{}/{action}{}",
            channel.message_path(seq),
            author_query(user)
        );
        Request::write(Method::POST, path)
    };
    let appended = tokio::select! {
        appended = append_input(channel, || request("append")) => appended,
        _ = interrupt.recv() => Err(Error::Interrupted),
        _ = terminate.recv() => Err(Error::Interrupted),
    };
    // A stop returns an ended message unchanged. Unlike a read, it needs no right beyond `write`.
    let stop = request("stop");
    match appended {
        Ok(()) => Ok(channel.nodes.fetch(&stop).await?.into_body()),
        Err(error) => {
            // One try is enough, because the cluster ends an idle stream by itself.
            let _ = channel.nodes.current().send(&stop).await;
            Err(error.context(format!("message {seq} is incomplete")))
        }
    }
}

async fn append_input(channel: &Channel<'_>, request: impl Fn() -> Request) -> Result<(), Error> {
    let mut pending = Vec::new();
    let mut index = 0_u64;
    loop {
        let chunk = input::with_stdin(|mut stdin| {
            let mut chunk = vec![0; CHUNK_BYTES];
            let length = stdin.read(&mut chunk)?;
            chunk.truncate(length);
            Ok(chunk)
        });
        let chunk = chunk.await?;
        let is_end = chunk.is_empty();
        pending.extend(chunk);
        let text = take_text(&mut pending, is_end)?;
        if is_end || !text.is_empty() {
            let append = request().json(&json!({ "index": index, "text": text, "end": is_end }));
            channel.nodes.fetch::<IgnoredAny>(&append).await?;
            index += 1;
        }
        if is_end {
            return Ok(());
        }
    }
}

/// Takes the text that can be sent now. An incomplete character stays, and so do trailing line breaks, which
/// are dropped if they end the input.
fn take_text(pending: &mut Vec<u8>, is_end: bool) -> Result<String, Error> {
    let complete = match std::str::from_utf8(pending) {
        Ok(_) => pending.len(),
        Err(error) if error.error_len().is_none() && !is_end => error.valid_up_to(),
        Err(_) => return Err(Error::Input("standard input is not UTF-8".to_owned())),
    };
    let all = String::from_utf8_lossy(&pending[..complete]);
    let text = match all.trim_end_matches(['\r', '\n']) {
        trimmed if all.len() - trimmed.len() < CHUNK_BYTES => trimmed.to_owned(),
        _ => all.to_string(),
    };
    pending.drain(..text.len());
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_characters_and_final_line_breaks_wait() {
        let mut pending = b"a\n\xc3".to_vec();
        assert_eq!(take_text(&mut pending, false).unwrap(), "a");
        assert!(take_text(&mut pending.clone(), true).is_err());
        pending.extend(b"\xa9\r\n");
        assert_eq!(take_text(&mut pending, false).unwrap(), "\né");
        assert_eq!(take_text(&mut pending, true).unwrap(), "");
        let mut blank = vec![b'\n'; CHUNK_BYTES];
        assert_eq!(take_text(&mut blank, false).unwrap().len(), CHUNK_BYTES);
    }
}
