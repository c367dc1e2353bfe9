//! Entry points for the fuzz targets. Each takes arbitrary bytes, as a client or an operator could supply
//! them, and asserts properties beyond the absence of panics. Compiled with the `fuzzing` feature, and for
//! tests, which replay the saved corpus.

use crate::access::token;
use crate::access::token::key::Key;
use crate::agents::delta::Delta;
use crate::agents::openai;
use crate::agents::partial::Partial;
use crate::agents::webhook::stream;
use crate::config::Config;
use crate::config::Overrides;
use crate::config::access::Auth;
use crate::config::algorithm::Algorithm;
use crate::parse::parse_id;
use crate::parse::query::Query;
use crate::protocol::frames;
use crate::protocol::request;
use crate::protocol::request::FrameError;
use crate::protocol::request::Request;

/// Fuzzes the parsers for text frames of rich and multiplexed sockets.
pub fn socket_frame(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let parsed = request::parse(text);
    let multiplexed = request::parse_multiplexed(text);
    assert_eq!(multiplexed.nonce, parsed.nonce);
    if parsed.request != Err(FrameError::UnknownType) {
        assert_eq!(
            multiplexed.request, parsed.request,
            "both kinds of socket parse shared frames identically"
        );
    }
    if let Some(nonce) = &parsed.nonce {
        // The error frame must be valid JSON and echo any nonce unchanged.
        let problem = FrameError::UnknownType.into();
        let answer = frames::error(Some(nonce), &problem);
        let answer: serde_json::Value = serde_json::from_slice(&answer).expect("an answer is JSON");
        assert_eq!(answer["nonce"], *nonce.as_str());
    }
    if let Ok(Request::Send {
        extras: Some(extras),
        ..
    }) = &parsed.request
        && let Some(data) = &extras.data
    {
        let stored: serde_json::Value = serde_json::from_str(data).expect("data is JSON");
        assert!(stored.is_object() && !data.contains(['\r', '\n']));
    }
    let Ok(Request::Send {
        message,
        reply_to,
        extras: None,
    }) = &parsed.request
    else {
        return;
    };
    assert!(
        message.len() <= text.len(),
        "the message is longer than its input"
    );
    let again = serde_json::json!({
        "type": "send",
        "nonce": parsed.nonce,
        "message": message,
        "reply_to": reply_to,
    });
    assert_eq!(request::parse(&again.to_string()), parsed);
}

/// Fuzzes the query string parser, including cursors and options.
pub fn api_query(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let Ok(query) = Query::parse(Some(text)) else {
        return;
    };
    for name in ["after", "before", "cursor", "limit"] {
        if let Ok(Some(seq)) = query.seq(name) {
            let digits = query.text(name).ok().flatten().unwrap_or_default();
            let digits = digits.trim_start_matches('0');
            assert_eq!(seq.to_string().trim_start_matches('0'), digits);
        }
        if let Ok(Some(limit)) = query.number(name, 1..=500) {
            assert!((1..=500).contains(&limit));
        }
        if let Ok(Some(text)) = query.text(name)
            && let Some(id) = parse_id(text)
        {
            assert!(id.to_string().eq_ignore_ascii_case(text));
        }
    }
    let _ = (query.flag("publish_only", false), query.consistency());
    let _ = query.required("username");
}

/// Fuzzes the `cluster.toml` parser.
pub fn cluster_toml(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    match Config::parse(text, "fuzz", 1, &Overrides::default()) {
        Ok(config) => {
            assert!(config.node(1).is_some());
            let valid = 1..=crate::config::REPLICATION_MAX;
            assert!(config.replication.is_none_or(|it| valid.contains(&it)));
            assert!(config.heartbeat < config.election_timeout);
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}

/// Fuzzes the parsers for the streamed responses of models and webhooks. The result must not depend on chunk boundaries.
pub fn agent_answer(bytes: &[u8]) {
    const BYTES_MAX: usize = 1_000;
    let Some((first, bytes)) = bytes.split_first() else {
        return;
    };
    for partial in [Partial::new, Partial::with_parts] {
        let whole = openai::said(bytes, bytes.len(), partial(BYTES_MAX));
        let in_pieces = openai::said(bytes, usize::from(*first), partial(BYTES_MAX));
        assert_eq!(whole, in_pieces, "the result depends on chunk boundaries");
        assert!(whole.1.text.len() <= BYTES_MAX, "the reply is too long");
        for format in [stream::Format::Text, stream::Format::Events] {
            let read = |at_a_time| stream::read_all(format, bytes, at_a_time, partial(BYTES_MAX));
            assert_eq!(read(bytes.len()), read(usize::from(*first)));
        }
    }
    // Nodes also parse each other's deltas of the response.
    let _ = Delta::parse(bytes);
}

/// Fuzzes token verification, using the input as a token, as claims and as a key file.
pub fn token(bytes: &[u8]) {
    const SECRET: &[u8] = b"no input is signed with this";
    let auth = Auth {
        algorithms: Algorithm::DEFAULTS.to_vec(),
        ..Auth::default()
    };
    let keys = [Key::from_secret(SECRET.to_vec())];
    let verify = |text: &str, keys: &[Key]| token::verify(text, keys, &auth, 0);
    assert!(verify(&String::from_utf8_lossy(bytes), &keys).is_err());
    let claims: serde_json::Value = serde_json::from_slice(bytes).unwrap_or_default();
    let signed = token::sign(&claims, Algorithm::HS256, SECRET).expect("HS256 has a shared secret");
    if let Ok(verified) = verify(&signed, &keys) {
        assert_eq!(claims["sub"], *verified.user.as_str());
    }
    assert!(verify(&signed, &Key::parse_key_file(bytes)).is_err());
}

#[cfg(test)]
#[path = "../fuzz/corpus.rs"]
mod corpus;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_corpus_passes() {
        corpus::feed("socket_frame", socket_frame);
        corpus::feed("token", token);
        corpus::feed("api_query", api_query);
        corpus::feed("cluster_toml", cluster_toml);
        corpus::feed("agent_answer", agent_answer);
    }

    #[test]
    #[ignore = "writes fuzz/corpus: cargo test --bin accord write_seeds -- --ignored"]
    fn write_seeds() {
        let id = "01890a5d-ac96-774b-bcce-b302099a8057";
        let seed = |label: &'static str, text: &str| (label, text.as_bytes().to_vec());
        let send = format!(
            r#"{{"type":"send","nonce":"n-1","message":"Hei \u00e4 \"you\"","reply_to":"{id}"}}"#
        );
        corpus::keep(
            "socket_frame",
            &[
                seed("send", &send),
                seed("typing", r#"{"type":"typing"}"#),
                seed(
                    "ping",
                    r#"{"type":"ping","nonce":null,"more":[1,{"a":2.5e3}]}"#,
                ),
                seed("malformed", r#"{"type":7,"nonce":"n"}"#),
            ],
        );
        corpus::keep(
            "api_query",
            &[
                seed("page", "after=41&limit=50&consistency=stale"),
                seed("cursor", "cursor=18446744073709551615&limit=1000"),
                seed("username", "username=100%%20me+%C3%A4&publish_only=true"),
                seed("id", &format!("after={id}&limit=0")),
            ],
        );
        let event = |text: &str| format!("data: {{\"choices\":[{text}]}}\n\n");
        let stream = [
            "\u{7}\u{feff}: hello\r\n".to_owned(),
            event(r#"{"index":0,"delta":{"role":"assistant"}}"#),
            event(r#"{"index":0,"delta":{"content":"Hei \u00e4"}}"#),
            event(r#"{"index":0,"delta":{},"finish_reason":"stop"}"#),
            "data: [DONE]\n\n".to_owned(),
        ];
        corpus::keep(
            "agent_answer",
            &[
                seed("stream", &stream.concat()),
                seed(
                    "error",
                    "\u{3}data: {\"error\":{\"message\":\"no\"}}\r\n\r\n",
                ),
                seed("page", "\u{1}<html>\n\n</html>"),
            ],
        );
        corpus::keep(
            "cluster_toml",
            &[seed("checkout", include_str!("../cluster.toml"))],
        );
    }
}
