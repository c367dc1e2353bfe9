//! Converts Slack's markup and user ids into the text and the names that people saw.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::collections::HashSet;
use std::rc::Rc;

use accord_raft::machine::channel::mentions::MENTIONS_MAX;
use accord_raft::names::USERNAME_CHARS_MAX;
use accord_raft::names::Username;

use super::fields::Fields;
use super::fields::MESSAGE_NAMES;
use super::record::Contents;
use super::report::Remark;

/// The number of decimals in Slack's `ts`, unless another program has rewritten it.
const TS_DECIMALS: usize = 6;
/// Fields that only Slack's records have beside `ts`.
const OWN_NAMES: &[&str] = &["user_profile", "thread_ts", "client_msg_id", "bot_id"];
const PROFILE_NAMES: &[&str] = &["user_profile", "user_profile.name"];

/// The names that a workspace's lists give to ids. They are the same in all its channels.
#[derive(Default)]
pub struct Directory {
    pub users: HashMap<String, String>,
    /// The users whose names have their ids appended.
    pub namesakes: HashSet<String>,
    pub public_channels: HashMap<String, String>,
    /// The values of `users`.
    pub names: OnceCell<HashSet<String>>,
}

#[derive(Default)]
pub struct Converter {
    /// Empty for a single file.
    directory: Rc<Directory>,
    /// The last name that the file has for each user id.
    names: HashMap<String, String>,
    /// One item for each record. It is `None` if the record has no `ts`.
    sources: Vec<Option<Box<Source>>>,
    has_own_fields: bool,
}

struct Source {
    ts: String,
    /// The author's id, unless the author is a bot with a `username` of its own.
    user: Option<String>,
    is_in_thread: bool,
    is_broadcast: bool,
}

impl Converter {
    /// Creates the converter for a channel of a workspace.
    pub fn new(directory: &Rc<Directory>) -> Converter {
        Converter {
            directory: Rc::clone(directory),
            has_own_fields: true,
            ..Converter::default()
        }
    }

    /// Learns a user's name, also from a record that is skipped.
    pub fn add_name(&mut self, fields: &impl Fields) {
        let name = fields.optional(PROFILE_NAMES);
        if let Some(name) = name.filter(|name| Username::parse(name).is_ok())
            && let Some(user) = fields.optional(&["user"])
        {
            self.names.insert(user, name);
        }
    }

    /// Learns a name from an item of `users.json`. Returns whether the record is such an item.
    pub fn add_user(&mut self, fields: &impl Fields) -> bool {
        let is_user = |id: &String| {
            id.starts_with(['U', 'W']) && fields.has(&["profile"]) && !fields.has(MESSAGE_NAMES)
        };
        let Some(id) = fields.optional(&["id"]).filter(is_user) else {
            return false;
        };
        let name = fields
            .optional(&["name"])
            .filter(|name| Username::parse(name).is_ok());
        self.names.extend(name.map(|name| (id, name)));
        true
    }

    pub fn add_record(&mut self, fields: &impl Fields) {
        let source = fields.optional(&["ts"]).map(|ts| {
            let user = fields.optional(&["user"]);
            self.has_own_fields |= fields.has(OWN_NAMES) || user.as_deref().is_some_and(is_user_id);
            let name = fields.optional(&["username"]);
            let is_person =
                name.is_none() || name == user || name == fields.optional(PROFILE_NAMES);
            let user = user.filter(|_| is_person);
            Box::new(Source {
                ts,
                user,
                is_in_thread: fields.optional(&["thread_ts"]).is_some(),
                is_broadcast: fields.optional(&["subtype"]).as_deref() == Some("thread_broadcast"),
            })
        });
        self.sources.push(source);
    }

    /// Gives each person one name, and converts the markup. Returns whether the file is from Slack.
    pub fn convert(mut self, contents: &mut Contents) -> bool {
        let decimals = |source: &Source| Some(source.ts.split_once('.')?.1.len());
        let mut all = self.sources.iter().flatten().peekable();
        let has_own_times = all.peek().is_some() && all.all(|it| decimals(it) == Some(TS_DECIMALS));
        if !self.has_own_fields && !has_own_times {
            return false;
        }
        let is_workspace = !self.directory.users.is_empty();
        let (renamed, remark) = match is_workspace {
            true => (self.separate_external_users(), Remark::SlackExternal),
            false => (separate_namesakes(&mut self.names), Remark::SlackNamesake),
        };
        let sources = std::mem::take(&mut self.sources);
        for (record, source) in contents.records.iter_mut().zip(sources) {
            let Some(source) = source else { continue };
            let id = source.user.unwrap_or_default();
            if let Some(name) = self.user(&id) {
                record.username.clone_from(name);
            } else if id.is_empty() && self.directory.has_name(&record.username) {
                // A bot can post under any name.
                append_id(&mut record.username, "bot");
                contents.remarks.add(Remark::SlackNamesake, record.location);
            }
            let mut mentions = record.message.split("<@").skip(1);
            let is_nameless = |rest: &str| {
                let id = rest.split_once('>').map(|(id, _)| id);
                id.is_some_and(|id| is_user_id(id) && self.user(id).is_none())
            };
            let keeps_id = is_user_id(&record.username) || mentions.any(is_nameless);
            for (is_due, remark) in [
                (renamed.contains(&id), remark),
                (
                    self.directory.namesakes.contains(&id),
                    Remark::SlackNamesake,
                ),
                (keeps_id, Remark::SlackId),
                (source.is_broadcast, Remark::SlackBroadcast),
            ] {
                if is_due {
                    contents.remarks.add(remark, record.location);
                }
            }
            record.mentions = self.directory.mentioned_in(&record.message);
            record.message = plain_text(&record.message, &self);
            record.id = Some(source.ts);
            record.is_in_slack_thread = source.is_in_thread;
        }
        true
    }

    fn user(&self, id: &str) -> Option<&String> {
        self.directory.users.get(id).or_else(|| self.names.get(id))
    }

    /// Appends the id to the name of each user from another workspace, who may have a namesake in any channel.
    /// Returns the ids of those users.
    fn separate_external_users(&mut self) -> HashSet<String> {
        self.names
            .retain(|id, _| !self.directory.users.contains_key(id));
        for (id, name) in &mut self.names {
            append_id(name, id);
        }
        self.names.keys().cloned().collect()
    }
}

impl Directory {
    fn has_name(&self, name: &str) -> bool {
        let names = || self.users.values().cloned().collect();
        self.names.get_or_init(names).contains(name)
    }

    fn mentioned_in(&self, markup: &str) -> Vec<String> {
        let user = |rest: &str| self.users.get(rest.split_once(['>', '|'])?.0);
        let names: BTreeSet<_> = markup.split("<@").skip(1).filter_map(user).collect();
        names.into_iter().take(MENTIONS_MAX).cloned().collect()
    }
}

/// Appends the id to each name that several users have. Returns the ids of those users.
pub fn separate_namesakes(names: &mut HashMap<String, String>) -> HashSet<String> {
    let mut counts: HashMap<String, usize> = HashMap::new();
    for name in names.values() {
        *counts.entry(name.clone()).or_default() += 1;
    }
    let mut renamed = HashSet::new();
    for (id, name) in names.iter_mut().filter(|(_, name)| counts[&**name] > 1) {
        append_id(name, id);
        renamed.insert(id.clone());
    }
    renamed
}

fn append_id(name: &mut String, id: &str) {
    let room = USERNAME_CHARS_MAX.saturating_sub(id.len() + 1);
    *name = format!("{name:.room$}-{id}");
}

fn is_user_id(text: &str) -> bool {
    let is_allowed = |char: char| char.is_ascii_uppercase() || char.is_ascii_digit();
    text.starts_with(['U', 'W'])
        && text.chars().all(is_allowed)
        && text.contains(|char: char| char.is_ascii_digit())
}

pub fn plain_text(mut markup: &str, names: &Converter) -> String {
    let mut text = String::with_capacity(markup.len());
    while let Some((before, rest)) = markup.split_once('<')
        && let Some((inside, after)) = rest.split_once('>')
    {
        text += before;
        text += &reference(inside, names).unwrap_or_else(|| format!("<{inside}>"));
        markup = after;
    }
    text += markup;
    let text = text.replace("&lt;", "<").replace("&gt;", ">");
    text.replace("&amp;", "&")
}

/// Converts a mention or a link, given without its angle brackets.
fn reference(inside: &str, names: &Converter) -> Option<String> {
    let (target, label) = match inside.split_once('|') {
        Some((target, label)) => (target, Some(label).filter(|label| !label.is_empty())),
        None => (inside, None),
    };
    Some(match (target.split_at_checked(1)?, label) {
        (("@", id), _) => format!(
            "@{}",
            names.user(id).map(String::as_str).or(label).unwrap_or(id)
        ),
        (("#", id), _) => {
            let listed = names.directory.public_channels.get(id);
            format!("#{}", label.or(listed.map(String::as_str)).unwrap_or(id))
        }
        (("!", _), Some(label)) => label.to_owned(),
        (("!", group), None) => format!("@{group}"),
        _ if !target.contains(':') => return None,
        (_, Some(label)) if label == target || Some(label) == without_scheme(target) => {
            label.to_owned()
        }
        (_, Some(label)) => format!("{label} ({target})"),
        (_, None) => target.to_owned(),
    })
}

fn without_scheme(url: &str) -> Option<&str> {
    let (_, rest) = url.split_once(':')?;
    Some(rest.strip_prefix("//").unwrap_or(rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_becomes_the_text_that_people_saw() {
        let names = HashMap::from([("U1".to_owned(), "ada".to_owned())]);
        let names = Converter {
            names,
            ..Converter::default()
        };
        for (markup, text) in [
            ("&lt;b&gt; &amp;lt;", "<b> &lt;"),
            ("<@U1> <@U2|bo> <@U3>", "@ada @bo @U3"),
            (
                "<#C1|general> <!here> <!subteam^S1|@ops>",
                "#general @here @ops",
            ),
            (
                "<https://a.example/?x&amp;y|see>",
                "see (https://a.example/?x&y)",
            ),
            ("<mailto:a@b.example|a@b.example>", "a@b.example"),
            ("<http://a.example/x|a.example/x>", "a.example/x"),
            (
                "<https://a.example/guide|guide>",
                "guide (https://a.example/guide)",
            ),
            ("<> <é> <b> 1 < 2", "<> <é> <b> 1 < 2"),
        ] {
            assert_eq!(plain_text(markup, &names), text);
        }
    }
}
