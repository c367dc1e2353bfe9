//! Paginates lists in creation order with `?cursor=&limit=` and the `Link` header. A client that uses neither
//! parameter gets the whole list as a stream.
//!
//! Invariant: a streamed list holds at most one page in memory, whatever its length.

use accord_raft::Consistency;
use accord_raft::Page;
use accord_raft::Permit;
use accord_raft::ReadError;
use axum::body::Body;
use axum::response::Response;
use futures_util::StreamExt as _;
use futures_util::stream;
use percent_encoding::NON_ALPHANUMERIC;
use percent_encoding::utf8_percent_encode;
use std::future::Future;

use super::json;
use super::json_body;
use super::json_of;
use super::link_next;
use crate::parse::query::Query;
use crate::parse::query::QueryError;
use crate::protocol::problem::Problem;

/// The maximum and default page size.
pub const ITEMS_MAX: usize = 1_000;
/// The number of items per read when streaming a whole list.
const STREAM_PAGE_ITEMS: usize = 250;

/// The pagination and consistency parameters of a list request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageQuery {
    pub after: Option<u64>,
    pub limit: usize,
    pub consistency: Consistency,
    /// Whether the request has neither a cursor nor a limit.
    pub is_unpaged: bool,
}

impl PageQuery {
    pub fn parse(raw: Option<&str>) -> Result<PageQuery, QueryError> {
        let query = Query::parse(raw)?;
        let after = query.seq("cursor")?;
        let limit = query.number("limit", 1..=ITEMS_MAX)?;
        Ok(PageQuery {
            after,
            limit: limit.unwrap_or(ITEMS_MAX),
            consistency: query.consistency()?,
            is_unpaged: after.is_none() && limit.is_none(),
        })
    }

    /// Responds with the requested page, or streams the whole list. `read` fetches a page for a cursor, limit
    /// and consistency. `write` appends the JSON of one item.
    pub async fn read<T, F>(
        &self,
        path: &str,
        memory: Permit,
        write: fn(&mut Vec<u8>, &T),
        read: impl Fn(Option<u64>, usize, Consistency) -> F + Clone + Send + 'static,
    ) -> Result<Response, ReadError>
    where
        T: Send + 'static,
        F: Future<Output = Result<Page<T>, ReadError>> + Send + 'static,
    {
        let first = read(self.after, self.limit, self.consistency).await?;
        if let Some(next) = first.next.filter(|_| self.is_unpaged) {
            // The first read brought this node up to the requested consistency, so stale reads suffice for the
            // rest.
            let read = move |cursor| {
                let page = read(Some(cursor), STREAM_PAGE_ITEMS, Consistency::Stale);
                async move { page.await.map(|page| (page.items, page.next)) }
            };
            return stream(memory, first.items, next, write, read);
        }
        let mut out = vec![b'['];
        write_items(&mut out, first.items, write);
        out.push(b']');
        let mut response = json(out);
        if let Some(next) = first.next {
            link_next(&mut response, path, &self.next(next));
        }
        Ok(response)
    }

    /// Responds with a page as a JSON array, and links to the next page if there is one. `with` adds the
    /// request's other parameters to the link's query.
    pub fn respond<'a, T, V: serde::Serialize>(
        &self,
        path: &str,
        page: &'a Page<T>,
        view: impl Fn(&'a T) -> V,
        with: impl FnOnce(String) -> String,
    ) -> Response {
        let views: Vec<V> = page.items.iter().map(view).collect();
        let mut response = json_of(&views);
        if let Some(next) = page.next {
            link_next(&mut response, path, &with(self.next(next)));
        }
        response
    }

    fn next(&self, cursor: u64) -> String {
        let consistency = match self.consistency {
            Consistency::Linearizable => "",
            Consistency::Stale => "&consistency=stale",
        };
        format!("cursor={cursor}&limit={}{consistency}", self.limit)
    }
}

/// Returns those of the parameters that a request has, for the end of a link to its next page.
pub fn kept(query: &Query, names: &[&'static str]) -> String {
    let pair = |name: &&'static str| {
        let value = utf8_percent_encode(query.text(name).ok()??, NON_ALPHANUMERIC);
        Some(format!("&{name}={value}"))
    };
    names.iter().filter_map(pair).collect()
}

pub fn bad_cursor() -> Problem {
    Problem::bad_request("The parameter \"cursor\" must come from the Link header of a page.")
}

/// Streams a whole list. `first` must not be empty. `read` returns the items after a cursor, and the next cursor.
/// `memory` is a permit of the responses' pool.
pub fn stream<T, C, F>(
    mut memory: Permit,
    first: Vec<T>,
    next: C,
    write: fn(&mut Vec<u8>, &T),
    read: impl Fn(C) -> F + Clone + Send + 'static,
) -> Result<Response, ReadError>
where
    T: Send + 'static,
    C: Clone + Send + 'static,
    F: Future<Output = Result<(Vec<T>, Option<C>), ReadError>> + Send + 'static,
{
    let mut out = vec![b'['];
    write_items(&mut out, first, write);
    if !memory.resize_or_refuse(out.len()) {
        return Err(ReadError::Busy);
    }
    // The HTTP server polls for the next chunk only after it has written the previous one, so each page takes over the
    // memory of the one before.
    let rest = stream::try_unfold((Some(next), memory), move |(cursor, mut memory)| {
        let read = read.clone();
        async move {
            let Some(cursor) = cursor else {
                return Ok::<_, ReadError>(None);
            };
            loop {
                let (items, next) = read(cursor.clone()).await?;
                let mut out = Vec::new();
                if !items.is_empty() {
                    out.push(b',');
                    write_items(&mut out, items, write);
                }
                if next.is_none() {
                    out.extend_from_slice(b"]\n");
                }
                let bytes = out.len();
                if memory.try_resize(bytes) {
                    // One long list must not keep the thread from other tasks.
                    tokio::task::yield_now().await;
                    return Ok(Some((out, (next, memory))));
                }
                drop(out);
                memory.resize(bytes).await;
            }
        }
    });
    let chunks = stream::iter([Ok(out)]).chain(rest);
    Ok(json_body(Body::from_stream(chunks)))
}

fn write_items<T>(out: &mut Vec<u8>, items: Vec<T>, write: fn(&mut Vec<u8>, &T)) {
    for (place, item) in items.into_iter().enumerate() {
        if place > 0 {
            out.push(b',');
        }
        write(out, &item);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages() {
        let all = PageQuery::parse(None).unwrap();
        assert_eq!((all.after, all.limit), (None, ITEMS_MAX));
        let some = PageQuery::parse(Some("cursor=9&limit=2&consistency=stale")).unwrap();
        assert_eq!((some.after, some.limit), (Some(9), 2));
        assert_eq!(some.next(11), "cursor=11&limit=2&consistency=stale");
        for bad in ["limit=0", "limit=1001", "cursor=x", "limit=1&limit=1"] {
            assert!(PageQuery::parse(Some(bad)).is_err(), "{bad}");
        }
    }

    #[test]
    fn links_lead_on() {
        let query = PageQuery::parse(Some("limit=2")).unwrap();
        let page = |next| Page {
            items: vec![1, 2],
            next,
        };
        let last = query.respond("/api/jobs", &page(None), |item| *item, |next| next);
        assert!(!last.headers().contains_key("link"));
        let first = query.respond("/api/jobs", &page(Some(7)), |item| *item, |next| next);
        assert_eq!(
            first.headers()["link"],
            "</api/jobs?cursor=7&limit=2>; rel=\"next\""
        );
    }
}
