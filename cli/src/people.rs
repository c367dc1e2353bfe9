//! `accord members`, `accord invites`, `accord join`, `accord blocks` and `accord inbox`.

use std::time::Duration;
use std::time::UNIX_EPOCH;

use reqwest::Method;
use serde_json::Value;
use serde_json::json;
use uuid::Uuid;

use super::channel::author_query;
use super::channel::encoded;
use super::directory::List;
use super::error::Error;
use super::export::read_list;
use super::http::Request;
use super::nodes::Nodes;
use super::output::Output;
use super::output::note;
use super::output::printable;
use super::output::table;

/// The length to which `accord inbox` cuts a message.
const PREVIEW_CHARS: usize = 60;

#[derive(Debug, clap::Args)]
pub struct MembersOptions {
    /// The server's name or id
    server: String,
    /// Add this user, with the rights to read and write
    #[arg(long, value_name = "USER", value_parser = parse_user)]
    add: Option<String>,
    /// Remove this user from the server and all its channels
    #[arg(long, value_name = "USER", value_parser = parse_user, conflicts_with = "add")]
    remove: Option<String>,
}

#[derive(Debug, clap::Args)]
pub struct InvitesOptions {
    /// The server's name or id
    server: String,
    /// Create an invitation, and print its code
    #[arg(long)]
    create: bool,
    /// Let it expire after this time, such as 12h or 7d [default: never]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, requires = "create")]
    expires_in: Option<Duration>,
    /// Let it admit only this many users [default: no limit]
    #[arg(long, value_name = "COUNT", requires = "create")]
    uses: Option<u32>,
    /// Delete the invitation with this id
    #[arg(long, value_name = "ID", conflicts_with = "create")]
    delete: Option<Uuid>,
}

#[derive(Debug, clap::Args)]
pub struct JoinOptions {
    /// The invitation's code, or its whole link
    #[arg(allow_hyphen_values = true)]
    code: String,
    /// Act as this user [default: the token's user]
    #[arg(long, env = "ACCORD_USER", value_name = "NAME")]
    user: Option<String>,
}

#[derive(Debug, clap::Args)]
pub struct BlocksOptions {
    /// Block this user
    #[arg(long, value_name = "USER", value_parser = parse_user)]
    add: Option<String>,
    /// Lift the block of this user
    #[arg(long, value_name = "USER", value_parser = parse_user, conflicts_with = "add")]
    remove: Option<String>,
    /// Act as this user [default: the token's user]
    #[arg(long, env = "ACCORD_USER", value_name = "NAME")]
    user: Option<String>,
}

#[derive(Debug, clap::Args)]
pub struct InboxOptions {
    /// Print this many channels
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 50)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000))]
    limit: u32,
    /// Act as this user [default: the token's user]
    #[arg(long, env = "ACCORD_USER", value_name = "NAME")]
    user: Option<String>,
}

pub async fn members(nodes: &Nodes, output: Output, options: MembersOptions) -> Result<(), Error> {
    let path = server_path(nodes, &options.server).await? + "/members";
    if let Some(request) = change(&path, options.add, options.remove, "") {
        return nodes.fetch::<()>(&request).await.map(drop);
    }
    let members: Vec<Value> = read_list(nodes, &path).await?;
    let row = |member: &Value| {
        let allow = member["allow"].as_array().into_iter().flatten().map(text);
        let banned = (member["banned"] == true).then(|| "banned".to_owned());
        let rights = allow.chain(banned).collect::<Vec<_>>().join(",");
        [
            text(&member["username"]),
            rights,
            text(&member["display_name"]),
        ]
    };
    output.print(&members, || {
        table(["USER", "RIGHTS", "NAME"], members.iter().map(row))
    })
}

pub async fn invites(nodes: &Nodes, output: Output, options: InvitesOptions) -> Result<(), Error> {
    let path = server_path(nodes, &options.server).await? + "/invites";
    if let Some(id) = options.delete {
        let request = Request::write(Method::DELETE, format!("{path}/{id}"));
        return nodes.fetch::<()>(&request).await.map(drop);
    }
    if options.create {
        let expires_at = options.expires_in.map(unix_ms_after);
        let limits = json!({ "expires_at": expires_at, "uses_max": options.uses });
        let request = Request::write(Method::POST, path).json(&limits);
        let invite: Value = nodes.fetch(&request).await?.into_body();
        note(
            "the code is not shown again; its link is the page's address followed by #invite=CODE",
        );
        return output.print(&invite, || printable(&text(&invite["code"])));
    }
    let invites: Vec<Value> = nodes.fetch(&Request::get(path)).await?.into_body();
    let row = |invite: &Value| {
        let uses = match &invite["uses_max"] {
            Value::Null => text(&invite["uses"]),
            most => format!("{} of {most}", invite["uses"]),
        };
        let expires = match invite["expires_at"].as_u64() {
            None => "never".to_owned(),
            Some(at) if at <= unix_ms_after(Duration::ZERO) => accord_raft::utc(at) + " (expired)",
            Some(at) => accord_raft::utc(at),
        };
        [
            text(&invite["id"]),
            uses,
            expires,
            text(&invite["created_by"]),
        ]
    };
    output.print(&invites, || {
        table(
            ["ID", "USES", "EXPIRES", "CREATED BY"],
            invites.iter().map(row),
        )
    })
}

pub async fn join(nodes: &Nodes, output: Output, options: JoinOptions) -> Result<(), Error> {
    let code = options.code.rsplit("invite=").next();
    let path = format!(
        "api/invites/accept{}",
        author_query(options.user.as_deref())
    );
    let request = Request::write(Method::POST, path).json(&json!({ "code": code }));
    let server: Value = nodes.fetch(&request).await?.into_body();
    let row = [text(&server["id"]), text(&server["name"])];
    output.print(&server, || table(["ID", "NAME"], [row].into_iter()))
}

pub async fn blocks(nodes: &Nodes, output: Output, options: BlocksOptions) -> Result<(), Error> {
    let (path, query) = ("api/me/blocks", author_query(options.user.as_deref()));
    if let Some(request) = change(path, options.add, options.remove, &query) {
        return nodes.fetch::<()>(&request).await.map(drop);
    }
    let users: Vec<Value> = read_list(nodes, &format!("{path}{query}")).await?;
    let row = |user: &Value| [text(&user["username"]), text(&user["display_name"])];
    output.print(&users, || table(["USER", "NAME"], users.iter().map(row)))
}

pub async fn inbox(nodes: &Nodes, output: Output, options: InboxOptions) -> Result<(), Error> {
    let mut path = format!("api/me/channels?order=recent&limit={}", options.limit);
    path.extend(
        options
            .user
            .map(|user| format!("&username={}", encoded(&user))),
    );
    let items: Vec<Value> = nodes.fetch(&Request::get(path)).await?.into_body();
    let row = |item: &Value| {
        let last = &item["last_message"];
        let start: String = match last["deleted"] == true {
            true => "(deleted)".to_owned(),
            false => text(&last["message"]).chars().take(PREVIEW_CHARS).collect(),
        };
        let [name, mut unread, mentions] =
            ["name", "unread", "mentions"].map(|field| text(&item[field]));
        for (field, remark) in [("marked_unread", " (marked)"), ("muted", " (muted)")] {
            if item[field] == true {
                unread += remark;
            }
        }
        [name, unread, mentions, text(&last["username"]), start]
    };
    let columns = ["CHANNEL", "UNREAD", "MENTIONS", "FROM", "LAST MESSAGE"];
    output.print(&items, || table(columns, items.iter().map(row)))
}

async fn server_path(nodes: &Nodes, server: &str) -> Result<String, Error> {
    let id = List::Servers.resolve(nodes, server).await?;
    Ok(format!("{}/{id}", List::Servers.path()))
}

/// Returns the request that adds a user to the list at `path`, or removes one.
fn change(path: &str, add: Option<String>, remove: Option<String>, query: &str) -> Option<Request> {
    let method = if add.is_some() {
        Method::PUT
    } else {
        Method::DELETE
    };
    let user = encoded(&add.or(remove)?);
    Some(Request::write(method, format!("{path}/{user}{query}")))
}

/// Rejects the names that a URL cannot hold as a path segment. With `..`, a removal would address the server itself and
/// delete it.
pub fn parse_user(text: &str) -> Result<String, &'static str> {
    match text {
        "" | "." | ".." => Err("a user name cannot be empty, \".\" or \"..\""),
        _ => Ok(text.to_owned()),
    }
}

fn unix_ms_after(time: Duration) -> u64 {
    let since_epoch = UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(since_epoch.saturating_add(time).as_millis()).unwrap_or(u64::MAX)
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
