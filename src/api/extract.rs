//! Extracts headers and JSON bodies from requests.
//!
//! A body has a size limit and a timeout. Invalid input produces an error that explains the mistake.

use std::sync::Arc;
use std::time::Duration;

use accord_raft::machine::Pos;
use axum::body::Body;
use axum::body::HttpBody as _;
use axum::extract::FromRequest;
use axum::extract::Request;
use axum::http::HeaderMap;
use axum::http::header;
use axum::http::request::Parts;
use futures_util::StreamExt as _;
use serde::de::DeserializeOwned;

use super::restrictions;
use crate::ops::app::App;
use crate::parse::is_object;
use crate::parse::object;
use crate::parse::query::Query;
use crate::parse::restriction::Place;
use crate::parse::unused::Unused;
use crate::parse::unused::WithUnused;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::resume::Resume;

/// The timeout for receiving a complete request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of bytes to discard from an oversized body. Reading them lets the client see the
/// response instead of a connection reset.
const BODY_DISCARD_BYTES_MAX: usize = 1 << 20;

/// An invalid request header.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    #[error("The header {name} is given more than once.")]
    Repeated { name: &'static str },
    #[error("The header {name} is not valid UTF-8.")]
    NotText { name: &'static str },
    #[error("The header {name} must be {expected}.")]
    Malformed {
        name: &'static str,
        expected: &'static str,
    },
}

/// Returns the `Idempotency-Key` header. The operation validates it.
pub fn idempotency_key(headers: &HeaderMap) -> Result<Option<&str>, HeaderError> {
    single(headers, "Idempotency-Key")
}

/// Applies `Last-Event-ID`: the seq of the last message that the client received, or with changes `ERA:POS`.
pub fn apply_last_event_id(headers: &HeaderMap, resume: &mut Resume) -> Result<(), HeaderError> {
    const NAME: &str = "Last-Event-ID";
    // A browser that has received no event omits the header or sends it empty.
    let Some(mut text) = single(headers, NAME)?.filter(|text| !text.is_empty()) else {
        return Ok(());
    };
    if let Some((era, pos)) = text.rsplit_once(':').filter(|_| resume.has_changes) {
        (resume.era, text) = (Some(era.to_owned()), pos);
    }
    let after = text
        .parse::<Pos>()
        .ok()
        .filter(|_| resume.has_changes || !text.contains('.'));
    resume.after = Some(after.ok_or(HeaderError::Malformed {
        name: NAME,
        expected: match resume.has_changes {
            true => "the id of an event, or a position",
            false => "the seq of a message",
        },
    })?);
    Ok(())
}

pub(super) fn single<'a>(
    headers: &'a HeaderMap,
    name: &'static str,
) -> Result<Option<&'a str>, HeaderError> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else {
        return Ok(None);
    };
    if values.next().is_some() {
        return Err(HeaderError::Repeated { name });
    }
    let text = std::str::from_utf8(value.as_bytes()).map_err(|_| HeaderError::NotText { name })?;
    Ok(Some(text))
}

/// An invalid request body.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    #[error("The body must be JSON, with the content type application/json.")]
    NotJsonType,
    #[error("The body must not be compressed: the Content-Encoding is not supported.")]
    Encoded,
    #[error("The body must not have more than {bytes_max} bytes.")]
    TooLarge { bytes_max: usize },
    #[error("The body took too long to arrive.")]
    TooSlow,
    #[error("The body is incomplete.")]
    Truncated,
    #[error("{0}")]
    Malformed(String),
}

/// Extracts a JSON object from the body of a write. [`restrictions`] handles the fields that `T` does not declare.
#[derive(Debug)]
pub struct Json<T>(pub T);

impl<T: DeserializeOwned + Send> FromRequest<Arc<App>> for Json<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, app: &Arc<App>) -> Result<Self, Problem> {
        let (mut head, body) = request.into_parts();
        // Read the body even if the headers are invalid. Otherwise a client that is still sending would see
        // a connection reset instead of the response.
        let bytes = match read_up_to(body, body_bytes_max(app, &head.extensions)).await {
            Err(BodyError::TooSlow) => Err(BodyError::TooSlow),
            _ if is_encoded(&head.headers) => Err(BodyError::Encoded),
            _ if !is_json(&head.headers) => Err(BodyError::NotJsonType),
            read => read,
        };
        let WithUnused::<T>(value, unused) = object(&bytes?).map_err(BodyError::Malformed)?;
        restrictions::check(app, &mut head, unused).await?;
        Ok(Json(value))
    }
}

/// Like [`Json`], for a write that needs no body. It accepts any content type.
#[derive(Debug)]
pub struct OptionalJson<T>(pub T);

impl<T: DeserializeOwned + Default + Send> FromRequest<Arc<App>> for OptionalJson<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, app: &Arc<App>) -> Result<Self, Problem> {
        let (mut head, body) = request.into_parts();
        optional_json(app, &mut head, body).await.map(OptionalJson)
    }
}

/// Like [`OptionalJson`], but refuses a body that is not a JSON object.
#[derive(Debug)]
pub struct EmptyOrJson<T>(pub T);

impl<T: DeserializeOwned + Default + Send> FromRequest<Arc<App>> for EmptyOrJson<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, app: &Arc<App>) -> Result<Self, Problem> {
        let (mut head, body) = request.into_parts();
        let bytes = read_up_to(body, body_bytes_max(app, &head.extensions)).await?;
        if bytes.is_empty() {
            return Ok(EmptyOrJson(T::default()));
        }
        if is_encoded(&head.headers) {
            return Err(BodyError::Encoded.into());
        }
        let WithUnused::<T>(value, unused) = object(&bytes).map_err(BodyError::Malformed)?;
        restrictions::check(app, &mut head, unused).await?;
        Ok(EmptyOrJson(value))
    }
}

pub(super) async fn optional_json<T: DeserializeOwned + Default>(
    app: &App,
    head: &mut Parts,
    body: Body,
) -> Result<T, Problem> {
    if body.is_end_stream() {
        return Ok(T::default());
    }
    let bytes = read_up_to(body, body_bytes_max(app, &head.extensions)).await?;
    if !bytes.is_empty() && is_encoded(&head.headers) {
        return Err(BodyError::Encoded.into());
    }
    let WithUnused::<T>(value, unused) = match is_object(&bytes) {
        true => object(&bytes).map_err(BodyError::Malformed)?,
        false => WithUnused(T::default(), form_fields(&bytes)),
    };
    restrictions::check(app, head, unused).await?;
    Ok(value)
}

/// Reads a body as a form, which is what `curl -d dry_run=true` sends.
fn form_fields(bytes: &[u8]) -> Unused {
    let form = Query::parse(std::str::from_utf8(bytes).ok()).unwrap_or_default();
    let mut unused = Unused::default();
    for (name, text) in form.pairs().filter(|(_, text)| !text.is_empty()) {
        unused.add(Place::Field, name, text);
    }
    unused
}

/// Reads a whole body, within the limits of size and time.
pub async fn read_body(app: &App, body: Body) -> Result<Vec<u8>, BodyError> {
    read_up_to(body, app.limits.request_bytes_max).await
}

/// The size by which a request's body may exceed `request_bytes_max`.
#[derive(Clone, Copy, Debug)]
pub struct ExtraBytes(usize);

impl ExtraBytes {
    /// Fits a job's checkpoint, and a step of the same size.
    pub const CHECKPOINT: Self = Self(2 * accord_raft::machine::channel::CHECKPOINT_BYTES_MAX);
    pub const PART: Self = Self(accord_raft::machine::channel::MESSAGE_PART_BYTES_MAX);
}

pub fn body_bytes_max(app: &App, extensions: &axum::http::Extensions) -> usize {
    app.limits.request_bytes_max + extensions.get::<ExtraBytes>().map_or(0, |it| it.0)
}

async fn read_up_to(body: Body, bytes_max: usize) -> Result<Vec<u8>, BodyError> {
    let bytes = tokio::time::timeout(BODY_TIMEOUT, read(body, bytes_max));
    bytes.await.map_err(|_| BodyError::TooSlow)?
}

fn is_json(headers: &HeaderMap) -> bool {
    let value = headers.get(header::CONTENT_TYPE);
    let text = value.and_then(|value| value.to_str().ok()).unwrap_or("");
    let media_type = text.split(';').next().unwrap_or("").trim();
    media_type.eq_ignore_ascii_case("application/json")
}

fn is_encoded(headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::CONTENT_ENCODING).iter();
    let mut codings = values.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    codings.any(|coding| {
        let coding = coding.trim_ascii();
        !coding.is_empty() && !coding.eq_ignore_ascii_case(b"identity")
    })
}

/// Reads and discards a body. Otherwise a client that is still sending would see a connection reset instead
/// of the response.
pub async fn discard(body: Body) {
    let _ = tokio::time::timeout(BODY_TIMEOUT, read(body, 0)).await;
}

async fn read(body: Body, bytes_max: usize) -> Result<Vec<u8>, BodyError> {
    let mut chunks = body.into_data_stream();
    let mut bytes = Vec::new();
    let mut discarded = 0;
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|_| BodyError::Truncated)?;
        if discarded > 0 || bytes.len() + chunk.len() > bytes_max {
            discarded += chunk.len();
            if discarded > BODY_DISCARD_BYTES_MAX {
                break;
            }
        } else {
            bytes.extend_from_slice(&chunk);
        }
    }
    if discarded > 0 {
        return Err(BodyError::TooLarge { bytes_max });
    }
    Ok(bytes)
}

impl From<HeaderError> for Problem {
    fn from(error: HeaderError) -> Problem {
        match error {
            HeaderError::Repeated { .. }
            | HeaderError::NotText { .. }
            | HeaderError::Malformed { .. } => Problem::bad_request(error.to_string()),
        }
    }
}

impl From<BodyError> for Problem {
    fn from(error: BodyError) -> Problem {
        let detail = error.to_string();
        match error {
            BodyError::NotJsonType => Problem::new(Kind::UNSUPPORTED_MEDIA_TYPE, detail),
            BodyError::Encoded => Problem::new(Kind::UNSUPPORTED_ENCODING, detail),
            BodyError::TooLarge { .. } => Problem::new(Kind::TOO_LARGE, detail),
            BodyError::TooSlow => Problem::new(Kind::TOO_SLOW, detail),
            BodyError::Truncated | BodyError::Malformed(_) => Problem::bad_request(detail),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(name: &'static str, values: &[&str]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append(name, value.parse().unwrap());
        }
        headers
    }

    #[test]
    fn keys() {
        let check = |values: &[&str], expected: Result<Option<&str>, HeaderError>| {
            assert_eq!(
                idempotency_key(&headers("idempotency-key", values)),
                expected
            );
        };
        check(&[], Ok(None));
        check(&["k-1"], Ok(Some("k-1")));
        check(
            &["a", "a"],
            Err(HeaderError::Repeated {
                name: "Idempotency-Key",
            }),
        );
    }

    #[test]
    fn content_types() {
        let is = |value: &str| is_json(&headers("content-type", &[value]));
        assert!(is("application/json"));
        assert!(is("Application/JSON ; charset=utf-8"));
        assert!(!is("text/plain"));
        assert!(!is("application/jsonx"));
        assert!(!is_json(&HeaderMap::new()));
    }

    #[test]
    fn statuses() {
        assert_eq!(Problem::from(BodyError::NotJsonType).status(), 415);
        assert_eq!(
            Problem::from(BodyError::TooLarge { bytes_max: 1 }).status(),
            413
        );
    }
}
