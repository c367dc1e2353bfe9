//! The routes that read one message, its reactions, a thread, or the results of a search.

use std::hash::BuildHasher as _;
use std::hash::BuildHasherDefault;
use std::hash::DefaultHasher;
use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::ChannelEra;
use accord_raft::Consistency;
use accord_raft::Messages;
use accord_raft::ReadMemory;
use accord_raft::Share;
use accord_raft::machine::Message;
use accord_raft::machine::Pos;
use accord_raft::machine::channel::ChangeKind;
use accord_raft::machine::directory::USERNAME_BYTES_MAX;
use accord_raft::names::ReactionKey;
use axum::extract::FromRequestParts;
use axum::extract::State;
use axum::http::HeaderValue;
use axum::http::Uri;
use axum::http::header;
use axum::http::request::Parts;
use axum::response::Response;
use percent_encoding::NON_ALPHANUMERIC;
use percent_encoding::utf8_percent_encode;

use super::add_position;
use super::json;
use super::link_next;
use super::shares;
use super::user_list::UserPage;
use super::user_list::UserView;
use crate::access::Caller;
use crate::delivery::encode;
use crate::delivery::encode::MessageView;
use crate::ops;
use crate::ops::app::App;
use crate::parse::query::Query;
use crate::parse::query::QueryError;
use crate::protocol::era;
use crate::protocol::path::ChannelIds;
use crate::protocol::path::Reaction;
use crate::protocol::path::Seq;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

/// The default page size.
const LIMIT_DEFAULT: usize = 50;
/// The maximum page size.
const LIMIT_MAX: usize = 1_000;
/// The limits of a search's `q`. Every word is compared with every message.
const SEARCH_CHARS_MAX: usize = 256;
const SEARCH_WORDS_MAX: usize = 16;
/// The size above which a `username` parameter cannot be a name, and selects no reactions.
const READER_BYTES_MAX: usize = 1_024;

/// The channel and the parameters that all reads of messages share.
pub struct Reading {
    pub(super) ids: ChannelIds,
    pub(super) query: Query,
    channel: Arc<Channel>,
    pub(super) era: ChannelEra,
    consistency: Consistency,
    /// The user whose reactions are marked with `me`.
    reader: Option<String>,
    share: Share,
}

impl FromRequestParts<Arc<App>> for Reading {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Reading, Problem> {
        let ids = ChannelIds::from_request_parts(parts, app).await?;
        let query = Query::parse(parts.uri.query())?;
        let consistency = query.consistency()?;
        let channel = ops::channel(app, ids.server, ids.channel).await?;
        Ok(Reading {
            era: era::check(&app.node, &channel, query.text("era")?)?,
            reader: reader(&query, parts.extensions.get()),
            share: shares::of(&parts.extensions),
            ids,
            query,
            channel,
            consistency,
        })
    }
}

/// Returns the `username` parameter, or else the caller's name. Reactions are public, so any name is allowed.
pub(super) fn reader(query: &Query, caller: Option<&Caller>) -> Option<String> {
    let named = query
        .text("username")
        .ok()
        .flatten()
        .filter(|name| name.len() <= READER_BYTES_MAX);
    named
        .or_else(|| Some(caller?.name()?.as_str()))
        .map(str::to_owned)
}

pub(super) fn limit(query: &Query) -> Result<usize, QueryError> {
    Ok(query
        .number("limit", 1..=LIMIT_MAX)?
        .unwrap_or(LIMIT_DEFAULT))
}

impl Reading {
    /// Answers a query. The caller passes the memory on to its response with [`shares::keep`].
    pub(super) async fn run(
        &self,
        app: &App,
        query: accord_raft::Query,
    ) -> Result<(Messages, ReadMemory), Problem> {
        let (mut memory, reader) = (shares::read_memory(app, self.share), self.reader.as_deref());
        let found =
            app.node
                .query_within(&mut memory, &self.channel, query, reader, self.consistency);
        let found = found
            .await
            .map_err(|error| Problem::of_read(error, Subject::Channel))?;
        self.era_now(app)?;
        Ok((found, memory))
    }

    /// Checks the era again, because a repair may have started during the read. The response reports the earlier
    /// era, which is the safe choice.
    pub(super) fn era_now(&self, app: &App) -> Result<ChannelEra, Problem> {
        era::check(&app.node, &self.channel, self.query.text("era")?)
    }

    /// Returns the `ETag` of a page at `pos`. It depends on the reader, whose own reactions are marked.
    pub(super) fn tag(&self, pos: Pos) -> HeaderValue {
        let hash = |name| BuildHasherDefault::<DefaultHasher>::default().hash_one(name);
        let tag = match self.reader.as_deref() {
            Some(name) => format!("\"{}:{pos}:{:x}\"", self.era, hash(name)),
            None => format!("\"{}:{pos}\"", self.era),
        };
        HeaderValue::try_from(tag).expect("an era is visible ASCII")
    }

    pub(super) fn add_headers(&self, response: &mut Response, pos: Pos) {
        add_position(response, self.era, pos);
        // Clients may cache the response but must revalidate it each time.
        let no_cache = HeaderValue::from_static("no-cache");
        response
            .headers_mut()
            .insert(header::CACHE_CONTROL, no_cache);
    }

    /// Links to the next page of the channel's `route`, which `cursor` selects. The other parameters are kept.
    pub(super) fn link(&self, response: &mut Response, route: &str, mut cursor: String) {
        if self.consistency == Consistency::Stale {
            cursor += "&consistency=stale";
        }
        for name in ["era", "changes", "username", "q"] {
            if let Ok(Some(value)) = self.query.text(name) {
                // The era was checked to equal the channel's, so it needs no percent-encoding.
                cursor += &match name {
                    "era" => format!("&era={value}"),
                    _ => format!("&{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)),
                };
            }
        }
        let ChannelIds { server, channel } = self.ids;
        link_next(
            response,
            &format!("/api/servers/{server}/channels/{channel}/{route}"),
            &cursor,
        );
    }

    fn respond(
        &self,
        app: &App,
        (found, memory): (Messages, ReadMemory),
        route: &str,
        cursor: impl FnOnce(u64) -> String,
    ) -> Response {
        let mut response = json(encode::array(&found.messages, &app.hub.names));
        shares::keep(&mut response, memory);
        self.add_headers(&mut response, found.extent.pos);
        if let Some(next) = found.next {
            self.link(&mut response, route, cursor(next.seq));
        }
        response
    }
}

pub async fn message(
    State(app): State<Arc<App>>,
    Seq(seq): Seq,
    reading: Reading,
) -> Result<Response, Problem> {
    let reader = reading.reader.as_deref();
    let (message, extent) =
        ops::read::message(&app, &reading.channel, seq, reader, reading.consistency).await?;
    reading.era_now(&app)?;
    let mut response = json_of_message(&app, &message);
    reading.add_headers(&mut response, extent.pos);
    Ok(response)
}

pub async fn replies(
    State(app): State<Arc<App>>,
    Seq(root): Seq,
    reading: Reading,
) -> Result<Response, Problem> {
    let (after, limit) = (
        reading.query.seq("after")?.unwrap_or(0),
        limit(&reading.query)?,
    );
    ops::change::require_level(&app).await?;
    let found = reading
        .run(&app, accord_raft::Query::Replies { root, after, limit })
        .await?;
    ops::read::check_thread(&app, &reading.channel, root, &found.0).await?;
    let route = format!("messages/{root}/replies");
    Ok(reading.respond(&app, found, &route, |next| {
        format!("after={next}&limit={limit}")
    }))
}

/// Lists the users who have reacted to a message with one key.
pub async fn reactions(
    State(app): State<Arc<App>>,
    Seq(seq): Seq,
    Reaction(key): Reaction,
    uri: Uri,
    reading: Reading,
) -> Result<Response, Problem> {
    let page = UserPage::parse(&reading.query, &uri)?;
    if page.after.len() > USERNAME_BYTES_MAX {
        return Err(Problem::bad_request(
            "The parameter \"cursor\" must come from the Link header of a page.",
        ));
    }
    let query = accord_raft::Query::Reactions {
        seq,
        key: ReactionKey::parse(&key)?.as_str().to_owned(),
        after: page.after.to_owned(),
        limit: page.wanted(),
    };
    ops::server_members::require_level(&app).await?;
    let (found, memory) = reading.run(&app, query).await?;
    ops::read::check_retained(&found.extent, seq)?;
    let names = found.changes.iter().filter_map(|it| match &it.kind {
        ChangeKind::Reaction { username, .. } => Some(&**username),
        _ => None,
    });
    let names: Vec<&str> = names.collect();
    let mut response = page.respond(&app, &names, |_| Ok(Some(UserView::default())))?;
    shares::keep(&mut response, memory);
    Ok(response)
}

pub async fn search(State(app): State<Arc<App>>, reading: Reading) -> Result<Response, Problem> {
    let words = reading.query.required("q")?.to_owned();
    if !(1..=SEARCH_WORDS_MAX).contains(&words.split_whitespace().count())
        || words.chars().count() > SEARCH_CHARS_MAX
    {
        let expected = format!(
            "1 to {SEARCH_WORDS_MAX} words with at most {SEARCH_CHARS_MAX} characters in all"
        );
        return Err(QueryError::Invalid {
            name: "q",
            expected,
        }
        .into());
    }
    let (before, limit) = (
        reading.query.seq("before")?.unwrap_or(u64::MAX),
        limit(&reading.query)?,
    );
    ops::change::require_level(&app).await?;
    let found = reading
        .run(
            &app,
            accord_raft::Query::Search {
                words,
                before,
                limit,
            },
        )
        .await?;
    Ok(reading.respond(&app, found, "search", |next| {
        format!("before={next}&limit={limit}")
    }))
}

pub(super) fn json_of_message(app: &App, message: &Message) -> Response {
    let mut out = Vec::new();
    let display_name = app.hub.names.of(&message.username);
    MessageView::of(message, display_name.as_ref()).write_object(&mut out);
    json(out)
}
