//! Extracts the token or API key from a request.

use axum::http::HeaderMap;
use axum::http::HeaderName;
use axum::http::header;

use crate::parse::query::Query;

/// Browsers cannot set headers on a WebSocket, so they send the token as a subprotocol with this prefix.
const PROTOCOL_PREFIX: &[u8] = b"accord.token.";

/// Returns the first credential found in the `Authorization` header, the WebSocket subprotocols, `query`, or
/// the cookie named `cookie`. Pass `None` for a source that this request may not use.
pub fn find(headers: &HeaderMap, query: Option<&str>, cookie: Option<&str>) -> Option<String> {
    // Ignore other schemes, which are meant for a proxy.
    let bearer = items(headers, header::AUTHORIZATION, b',').find_map(|value| {
        let (scheme, token) = value.split_at_checked("Bearer ".len())?;
        scheme
            .eq_ignore_ascii_case(b"Bearer ")
            .then(|| token.trim_ascii())
    });
    let protocol = || {
        items(headers, header::SEC_WEBSOCKET_PROTOCOL, b',')
            .find_map(|it| it.strip_prefix(PROTOCOL_PREFIX))
    };
    let in_query = || Some(Query::parse(query).ok()?.text("token").ok()??.to_owned());
    let in_cookie = || {
        let name = cookie?.as_bytes();
        let mut cookies = items(headers, header::COOKIE, b';');
        let value = cookies.find_map(|cookie| cookie.strip_prefix(name)?.strip_prefix(b"="))?;
        // Sites sign a user out by setting the cookie to an empty value.
        Some(text(value).trim_matches('"').to_owned()).filter(|token| !token.is_empty())
    };
    bearer
        .or_else(protocol)
        .map(text)
        .or_else(in_query)
        .or_else(in_cookie)
}

fn items(headers: &HeaderMap, name: HeaderName, separator: u8) -> impl Iterator<Item = &[u8]> {
    let values = headers.get_all(name).into_iter();
    values
        .flat_map(move |value| value.as_bytes().split(move |byte| *byte == separator))
        .map(<[u8]>::trim_ascii)
}

/// Decodes lossily. This is safe because a replacement character never makes a token valid.
fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
