//! Converts Slack's markup and user ids into the text and the names that people saw.

use std::collections::HashMap;

use accord_raft::names::Username;

use super::record::Record;

/// The number of decimals in Slack's `ts`, by which its records are recognized.
const TS_DECIMALS: usize = 6;

pub struct Fields {
    /// The time in Unix microseconds.
    pub micros: u64,
    /// The author's id.
    user: Option<String>,
    /// The author's name, which only some records have.
    profile: Option<String>,
}

impl Fields {
    /// Returns `None` unless `ts` has Slack's format. `author` returns the id and the name.
    pub fn of(
        ts: Option<String>,
        author: impl FnOnce() -> (Option<String>, Option<String>),
    ) -> Option<Fields> {
        let (seconds, fraction) = ts.as_deref()?.split_once('.')?;
        let micros = format!("{seconds}{fraction}").parse().ok();
        let micros = micros.filter(|_| fraction.len() == TS_DECIMALS)?;
        let (user, profile) = author();
        Some(Fields {
            micros,
            user,
            profile: profile.filter(|name| Username::parse(name).is_ok()),
        })
    }
}

/// Gives each person the last name that the file has for them, and converts the markup.
pub fn convert(records: &mut [Record]) {
    let fields = records.iter().filter_map(|record| record.slack.as_ref());
    let names: HashMap<String, String> = fields
        .filter_map(|fields| fields.user.clone().zip(fields.profile.clone()))
        .collect();
    for record in records {
        let Some(fields) = &record.slack else {
            continue;
        };
        // A bot posts under a `username` of its own.
        let is_person = [&fields.user, &fields.profile]
            .map(Option::as_ref)
            .contains(&Some(&record.username));
        if is_person && let Some(name) = fields.user.as_ref().and_then(|user| names.get(user)) {
            record.username.clone_from(name);
        }
        record.message = plain_text(&record.message, &names);
    }
}

fn plain_text(mut markup: &str, names: &HashMap<String, String>) -> String {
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
fn reference(inside: &str, names: &HashMap<String, String>) -> Option<String> {
    let (target, label) = match inside.split_once('|') {
        Some((target, label)) => (target, Some(label).filter(|label| !label.is_empty())),
        None => (inside, None),
    };
    Some(match (target.split_at_checked(1)?, label) {
        (("@", id), _) => format!(
            "@{}",
            names.get(id).map(String::as_str).or(label).unwrap_or(id)
        ),
        (("#", id), _) => format!("#{}", label.unwrap_or(id)),
        (("!", _), Some(label)) => label.to_owned(),
        (("!", group), None) => format!("@{group}"),
        _ if !target.contains(':') => return None,
        (_, Some(label)) if target.ends_with(label) => label.to_owned(),
        (_, Some(label)) => format!("{label} ({target})"),
        (_, None) => target.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_becomes_the_text_that_people_saw() {
        let names = HashMap::from([("U1".to_owned(), "ada".to_owned())]);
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
            ("<> <é> <b> 1 < 2", "<> <é> <b> 1 < 2"),
        ] {
            assert_eq!(plain_text(markup, &names), text);
        }
    }
}
