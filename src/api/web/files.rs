//! Serves the static files that are embedded in the binary.
//!
//! Invariant: only paths in the embedded table are served, so a request cannot read an arbitrary file.

use std::path::Path;

use axum::http::HeaderMap;
use axum::http::StatusCode;
use axum::http::header;
use axum::response::IntoResponse as _;
use axum::response::Response;
use bytes::Bytes;
use data_encoding::HEXLOWER;
use sha2::Digest as _;
use sha2::Sha256;

/// The table that `build.rs` generates: each file's path in the repository, content hash and content.
static EMBEDDED: &[(&str, &str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/embedded.rs"));

pub struct File {
    path: &'static str,
    hash: String,
    content: Bytes,
}

impl File {
    /// Looks up a file by its path in the repository. A file in `web_dir` overrides the one of the same name
    /// in `web/`.
    pub async fn find(path: &str, web_dir: Option<&Path>) -> Option<File> {
        let &(path, hash, content) = EMBEDDED.iter().find(|(known, ..)| *known == path)?;
        if let Some((dir, name)) = web_dir.zip(path.strip_prefix("web/")) {
            let replacement = dir.join(name);
            if let Ok(Ok(content)) = accord_raft::blocking(|| std::fs::read(replacement)).await {
                let hash = HEXLOWER.encode(&Sha256::digest(&content));
                return Some(File {
                    path,
                    hash,
                    content: content.into(),
                });
            }
        }
        Some(File {
            path,
            hash: hash.to_owned(),
            content: Bytes::from_static(content),
        })
    }

    /// Builds the response. File names do not change between versions, so a browser must revalidate its copy
    /// each time.
    pub fn respond(self, request: &HeaderMap) -> Response {
        let etag = format!("\"{}\"", self.hash);
        let caching = [
            (header::ETAG, etag.as_str()),
            (header::CACHE_CONTROL, "no-cache"),
        ];
        match is_cached(request, &etag) {
            true => (StatusCode::NOT_MODIFIED, caching).into_response(),
            false => (
                caching,
                [(header::CONTENT_TYPE, media_type(self.path))],
                self.content,
            )
                .into_response(),
        }
    }
}

fn is_cached(request: &HeaderMap, etag: &str) -> bool {
    request
        .get_all(header::IF_NONE_MATCH)
        .iter()
        .filter_map(|list| list.to_str().ok())
        .flat_map(|list| list.split(','))
        // A compressing proxy turns strong tags into weak ones.
        .map(|tag| tag.trim().trim_start_matches("W/"))
        .any(|tag| tag == etag || tag == "*")
}

fn media_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("json") => "application/json",
        Some("ts") => "application/typescript; charset=utf-8",
        _ => "application/octet-stream",
    }
}
