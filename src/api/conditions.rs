//! Conditional requests on a channel's head: `ETag`, `If-Match` and `If-None-Match` (RFC 9110, 8.8.3 and
//! 13.1). The entity tag is the seq of the last message, in double quotes.

use axum::http::HeaderMap;
use axum::http::HeaderName;
use axum::http::HeaderValue;
use axum::http::header;

use super::extract::HeaderError;

/// An impossible head. A write that expects it always fails.
const NO_HEAD: u64 = u64::MAX;

pub fn etag(head: u64) -> HeaderValue {
    HeaderValue::try_from(format!("\"{head}\"")).expect("digits are visible ASCII")
}

/// The heads that an `If-Match` header accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heads(Vec<u64>);

impl Heads {
    /// Parses `If-Match`. Returns `None` for `*`, which always matches because every channel has a head.
    pub fn parse(headers: &HeaderMap) -> Result<Option<Heads>, HeaderError> {
        let Some(tags) = tags(headers, header::IF_MATCH)? else {
            return Ok(None);
        };
        if tags.is_empty() {
            // Reject an empty header. It may come from an unset variable in a script that wanted a
            // conditional write.
            return Err(malformed());
        }
        // `If-Match` uses strong comparison, so weak tags never match.
        let strong = tags.into_iter().filter(|tag| !tag.is_weak);
        Ok(Some(Heads(strong.map(|tag| tag.head).collect())))
    }

    /// Whether no heads remain. Directly after parsing, this means that all tags were weak.
    pub fn is_none(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes and returns the head to try first.
    pub fn first(&mut self) -> u64 {
        self.0.pop().unwrap_or(NO_HEAD)
    }

    /// Removes `head` from the list. Returns true if it was listed, so that the write can be retried with it.
    pub fn take(&mut self, head: u64) -> bool {
        let place = self.0.iter().position(|known| *known == head);
        place.map(|place| self.0.swap_remove(place)).is_some()
    }
}

/// Whether `If-None-Match` lists `head`, meaning that the client's cached copy is current.
pub fn is_cached(headers: &HeaderMap, head: u64) -> bool {
    // Ignore a malformed header. It is only an optimization and must not fail the read.
    let tags = tags(headers, header::IF_NONE_MATCH).ok().flatten();
    tags.is_some_and(|tags| tags.iter().any(|tag| tag.head == head))
}

/// Whether `If-None-Match` lists `tag`, or its weak form.
pub fn lists_tag(headers: &HeaderMap, tag: &HeaderValue) -> bool {
    let values = headers.get_all(header::IF_NONE_MATCH).iter();
    let mut listed = values
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','));
    listed.any(|text| text.trim().trim_start_matches("W/") == tag)
}

#[derive(Clone, Copy, Debug)]
struct Tag {
    head: u64,
    is_weak: bool,
}

/// Parses the entity tags in a header. Returns `None` if the header is absent or `*`.
fn tags(headers: &HeaderMap, name: HeaderName) -> Result<Option<Vec<Tag>>, HeaderError> {
    let mut tags = headers.contains_key(&name).then(Vec::new);
    for value in headers.get_all(&name) {
        let listed = value.to_str().unwrap_or("?").split(',').map(str::trim);
        for text in listed.filter(|text| !text.is_empty()) {
            if text == "*" {
                return Ok(None);
            }
            let tag = tag(text).ok_or(malformed())?;
            tags.get_or_insert_default().push(tag);
        }
    }
    Ok(tags)
}

fn malformed() -> HeaderError {
    HeaderError::Malformed {
        name: "If-Match",
        expected: "a seq in double quotes, such as \"42\", or several with commas between them",
    }
}

fn tag(text: &str) -> Option<Tag> {
    let weak = text.strip_prefix("W/");
    let digits = weak.unwrap_or(text).strip_prefix('"')?.strip_suffix('"')?;
    let are_digits = digits.bytes().all(|byte| byte.is_ascii_digit());
    Some(Tag {
        head: digits.parse().ok().filter(|_| are_digits)?,
        is_weak: weak.is_some(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(name: HeaderName, values: &[&str]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append(&name, value.parse().unwrap());
        }
        headers
    }

    fn heads(values: &[&str]) -> Result<Option<Vec<u64>>, HeaderError> {
        let parsed = Heads::parse(&headers(header::IF_MATCH, values))?;
        Ok(parsed.map(|heads| heads.0))
    }

    #[test]
    fn conditions_on_writes() {
        assert_eq!(heads(&[]), Ok(None));
        assert_eq!(heads(&["*"]), Ok(None));
        assert_eq!(heads(&["\"42\""]), Ok(Some(vec![42])));
        assert_eq!(heads(&["\"4\", \"5\"", "\"6\""]), Ok(Some(vec![4, 5, 6])));
        assert_eq!(heads(&["W/\"4\""]), Ok(Some(vec![])));
        for bad in [
            "",
            " , ",
            "42",
            "\"\"",
            "\"",
            "\"-1\"",
            "w/\"4\"",
            "\"4,5\"",
            "\"4\" \"5\"",
            "\"99999999999999999999\"",
        ] {
            assert!(heads(&[bad]).is_err(), "{bad}");
        }
    }

    #[test]
    fn each_head_is_tried_once() {
        let mut heads = Heads(vec![4, 5]);
        assert_eq!(heads.first(), 5);
        assert!(heads.take(4) && !heads.take(4));
        assert_eq!(heads.first(), NO_HEAD);
    }

    #[test]
    fn conditions_on_reads() {
        let known = |value: &str| is_cached(&headers(header::IF_NONE_MATCH, &[value]), 7);
        assert!(known("\"7\"") && known("\"6\", W/\"7\""));
        assert!(!known("\"8\"") && !known("seven") && !known("*"));
        assert!(!is_cached(&HeaderMap::new(), 7));
    }
}
