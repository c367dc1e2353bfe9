//! What is done to a path before it is routed.

use axum::http::Uri;

/// A slash at the end of a path says nothing.
pub fn tidy(uri: &mut Uri) {
    let path = uri.path().trim_end_matches('/');
    if path.len() == uri.path().len() || path.is_empty() {
        return;
    }
    let target = match uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    };
    // A part of what was a path and a query is one.
    if let Ok(target) = target.parse() {
        *uri = target;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slash_at_the_end_says_nothing() {
        for (target, found) in [
            ("/api/", "/api"),
            ("/api//?a=/", "/api?a=/"),
            ("/api?a=/", "/api?a=/"),
            ("/", "/"),
            ("//", "//"),
            ("*", "*"),
        ] {
            let mut uri = target.parse().unwrap();
            tidy(&mut uri);
            assert_eq!(uri, found);
        }
    }
}
