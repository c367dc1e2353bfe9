//! Path normalization before routing.

use axum::http::Uri;

/// Removes trailing slashes from the path.
pub fn trim_trailing_slashes(uri: &mut Uri) {
    let path = uri.path().trim_end_matches('/');
    if path.len() == uri.path().len() || path.is_empty() {
        return;
    }
    let target = match uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    };
    // This cannot fail, because the original path and query were valid.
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
            trim_trailing_slashes(&mut uri);
            assert_eq!(uri, found);
        }
    }
}
