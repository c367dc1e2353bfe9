//! `accord search`, `accord find` and `accord thread`: print the messages of a list that may have many pages.

use serde_json::Value;

use super::change::MessageName;
use super::channel::ChannelName;
use super::channel::encoded;
use super::directory::List;
use super::directory::PAGE_ITEMS;
use super::directory::next_query;
use super::error::Error;
use super::export::read_list;
use super::http::Request;
use super::message::Message;
use super::message::about;
use super::nodes::Nodes;
use super::output::Output;
use super::output::note;
use super::output::printable;

#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    channel: ChannelName,
    /// The words to find, with any letter case and accents
    #[arg(required = true)]
    words: Vec<String>,
    /// Stop after this many messages
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 50)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Search only the messages before this one
    #[arg(long, value_name = "SEQ")]
    before: Option<u64>,
}

#[derive(Debug, clap::Args)]
pub struct FindOptions {
    /// The server's name or id
    server: String,
    /// The words to find, with any letter case and accents
    #[arg(required_unless_present = "author")]
    words: Vec<String>,
    /// Find only the messages of this user
    #[arg(long, value_name = "USER")]
    author: Option<String>,
    /// Stop after this many messages
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 50)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

#[derive(Debug, clap::Args)]
pub struct ThreadOptions {
    #[command(flatten)]
    target: MessageName,
}

pub async fn run(nodes: &Nodes, output: Output, options: Options) -> Result<(), Error> {
    let path = format!("{}/search", options.channel.resolve(nodes).await?.path);
    let limit = options.limit as usize;
    let words = encoded(&options.words.join(" "));
    let mut query = format!("q={words}&limit={}", limit.min(PAGE_ITEMS));
    query.extend(options.before.map(|seq| format!("&before={seq}")));
    if let Some(seq) = print_pages(nodes, output, &path, query, limit, Message::to_text).await? {
        note(&format!("there may be more; continue with --before {seq}"));
    }
    Ok(())
}

/// Prints each match in a server, and below it the name of its channel.
pub async fn find(nodes: &Nodes, output: Output, options: FindOptions) -> Result<(), Error> {
    let server = List::Servers.resolve(nodes, &options.server).await?;
    let channels: Vec<Value> = read_list(nodes, &List::Channels(server).path()).await?;
    let to_text = |message: &Message| {
        let id = message.field("channel");
        let channel = channels.iter().find(|it| it["id"] == *id);
        let name = channel.map_or(id, |it| &it["name"]).as_str();
        let place = format!("in {}", printable(name.unwrap_or_default()));
        format!("{}\n{}", message.to_text(), about(message.seq, &place))
    };
    let (words, limit) = (encoded(&options.words.join(" ")), options.limit as usize);
    let mut query = format!("q={words}&limit={}", limit.min(PAGE_ITEMS));
    query.extend(
        options
            .author
            .map(|user| format!("&author={}", encoded(&user))),
    );
    let path = format!("{}/{server}/search", List::Servers.path());
    let last = print_pages(nodes, output, &path, query, limit, to_text).await?;
    if last.is_some() {
        note("there may be more; raise --limit");
    }
    Ok(())
}

/// Prints the root of a thread and its replies. The given message may be any of them.
pub async fn thread(nodes: &Nodes, output: Output, options: ThreadOptions) -> Result<(), Error> {
    let channel = options.target.channel.resolve(nodes).await?;
    let mut seq = options.target.seq;
    let mut root = channel.message(seq).await;
    if let Some(thread) = root.as_ref().ok().and_then(Message::thread) {
        (seq, root) = (thread, channel.message(thread).await);
    }
    match root {
        Ok(root) => output.print(&root, || root.to_text())?,
        Err(error) if error.is_trimmed() => note(&format!("message {seq} has expired")),
        Err(error) => return Err(error),
    }
    let path = format!("{}/replies", channel.message_path(seq));
    let query = format!("limit={PAGE_ITEMS}");
    print_pages(nodes, output, &path, query, usize::MAX, Message::to_text).await?;
    Ok(())
}

/// Prints up to `left` messages. Returns the seq of the last one if the list continues after it.
async fn print_pages(
    nodes: &Nodes,
    output: Output,
    path: &str,
    query: String,
    mut left: usize,
    to_text: impl Fn(&Message) -> String,
) -> Result<Option<u64>, Error> {
    let mut next = Some(query);
    while let Some(query) = next {
        let request = Request::get(format!("{path}?{query}"));
        let page = nodes.fetch::<Vec<Message>>(&request).await?;
        next = next_query(page.headers());
        for (count, message) in (1..).zip(page.body()) {
            output.print(message, || to_text(message))?;
            left -= 1;
            if left == 0 {
                let continues = next.is_some() || count < page.body().len();
                return Ok(continues.then_some(message.seq));
            }
        }
        // A search may return many empty pages.
        output.check_open()?;
    }
    Ok(None)
}
