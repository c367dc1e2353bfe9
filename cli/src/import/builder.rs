//! Builds records from the fields of JSON objects and CSV rows.

use std::collections::HashMap;

use accord_raft::machine::channel::STREAM_BYTES_MAX;
use accord_raft::names::USERNAME_CHARS_MAX;
use accord_raft::names::Username;
use serde_json::value::RawValue;

use super::fields::AUTHOR_NAMES;
use super::fields::Fields;
use super::fields::ID_NAMES;
use super::fields::MESSAGE_NAMES;
use super::fields::REPLY_NAMES;
use super::fields::TIME_NAMES;
use super::number::Number;
use super::order;
use super::record::Contents;
use super::record::Form;
use super::record::Location;
use super::record::Record;
use super::references;
use super::report::Remark;
use super::report::Remarks;
use super::slack;
use super::time;
use crate::error::Error;
use accord_common::config::Limits;

const SPREADSHEET_ERRORS: &[&str] = &["#NAME?", "#VALUE!", "#REF!", "#N/A", "#DIV/0!", "#ERROR!"];

#[derive(Clone, Copy, Default)]
pub struct Settings<'a> {
    pub default_user: Option<&'a str>,
    pub keeps_times: bool,
    pub chat: Option<&'a str>,
}

#[derive(Default)]
pub struct Builder<'a> {
    pub settings: Settings<'a>,
    pub contents: Contents,
    pub slack: slack::Converter,
    /// The index of each Telegram record, and the id of its author.
    telegram_authors: Vec<(usize, String)>,
}

impl<'a> Builder<'a> {
    pub fn new(settings: Settings<'a>) -> Builder<'a> {
        Builder {
            settings,
            ..Builder::default()
        }
    }

    /// Validates and adds a record.
    pub fn add(&mut self, location: Location, fields: &impl Fields) -> Result<(), Error> {
        let required = |names| fields.text(names).map_err(|cause| location.error(cause));
        let mut remark = |is_due: bool, remark| {
            if is_due {
                self.contents.remarks.add(remark, location);
            }
        };
        let message = required(MESSAGE_NAMES)?
            .ok_or_else(|| location.error("the field \"message\" is missing"))?;
        let has_text = !message.trim().is_empty() || fields.data().is_some();
        remark(!has_text, Remark::WithoutText);
        self.slack.add_name(fields);
        if !has_text {
            return Ok(());
        }
        let username = required(AUTHOR_NAMES)?
            .filter(|name| !name.is_empty())
            .or_else(|| self.settings.default_user.map(str::to_owned));
        let is_from_app = fields.is_from_app();
        let username = match username {
            None if is_from_app => {
                remark(true, Remark::UnknownAuthor);
                Some("unknown".to_owned())
            }
            Some(name) if is_from_app && name.chars().count() > USERNAME_CHARS_MAX => {
                remark(true, Remark::LongName);
                Some(format!("{name:.USERNAME_CHARS_MAX$}"))
            }
            username => username,
        };
        let username = username.ok_or_else(|| {
            location.error("the field \"username\" is missing or empty; --user gives a default")
        })?;
        Username::parse(&username).map_err(|cause| location.error(cause))?;
        let timestamp = (self.settings.keeps_times)
            .then(|| time::parse(required(TIME_NAMES)?.as_deref(), location))
            .transpose()?;
        let integer = |name| Number::integer(&fields.optional(&[name])?);
        let seq = integer("seq");
        let thread = integer("thread").filter(|_| seq.is_some());
        let is_in_thread = seq.is_some() && fields.optional(&["thread"]).is_some();
        remark(is_in_thread && thread.is_none(), Remark::UnknownRoot);
        remark(fields.text(REPLY_NAMES).is_err(), Remark::UnknownParent);
        let has_media = is_from_app && fields.has(&["photo", "file"]);
        remark(
            has_media || fields.has(&["attachments", "files"]),
            Remark::Attachments,
        );
        remark(fields.has(&["reactions"]), Remark::Reactions);
        remark(
            SPREADSHEET_ERRORS.contains(&message.trim()),
            Remark::SpreadsheetError,
        );
        self.slack.add_record(fields);
        // A post in a Telegram channel has the id of the channel, and its signature in `author`.
        if is_from_app
            && !fields.has(&["author"])
            && let Some(id) = fields.optional(&["from_id"])
        {
            self.telegram_authors
                .push((self.contents.records.len(), id));
        }
        self.contents.records.push(Record {
            location,
            username,
            message,
            id: fields.optional(ID_NAMES),
            reply_to: fields.optional(REPLY_NAMES),
            seq,
            thread,
            data: fields.data().map(RawValue::to_owned),
            timestamp,
            is_history: timestamp.is_some(),
            is_from_app,
            time: fields.optional(TIME_NAMES).as_deref().map(time::readings),
            ..Record::default()
        });
        Ok(())
    }

    /// Converts, orders and links the records.
    pub fn finish(mut self) -> Result<Contents, Error> {
        self.separate_namesakes();
        let is_slack = self.slack.convert(&mut self.contents);
        let Contents {
            records, remarks, ..
        } = &mut self.contents;
        order::arrange(records, is_slack, remarks);
        fit_app_records(records, remarks);
        time::check_order(records)?;
        references::link(records, remarks)?;
        Ok(self.contents)
    }

    fn separate_namesakes(&mut self) {
        let Contents {
            records, remarks, ..
        } = &mut self.contents;
        let name = |(index, id): &(usize, String)| (id.clone(), records[*index].username.clone());
        let mut names: HashMap<_, _> = self.telegram_authors.iter().map(name).collect();
        let renamed = slack::separate_namesakes(&mut names);
        for (index, id) in self
            .telegram_authors
            .iter()
            .filter(|(_, id)| renamed.contains(id))
        {
            records[*index].username.clone_from(&names[id]);
            remarks.add(Remark::Namesake, records[*index].location);
        }
    }
}

/// Streams the texts that are too long for a post, and raises the times that fall. Older Telegram exports have only
/// local times, which fall when summer time ends.
fn fit_app_records(records: &mut [Record], remarks: &mut Remarks) {
    let (streamed, mut previous) = (
        Limits::default().message_bytes_max + 1..=STREAM_BYTES_MAX as usize,
        None,
    );
    for record in records.iter_mut().filter(|record| record.is_from_app) {
        if streamed.contains(&record.size()) {
            record.form = Form::Streamed;
        }
        if record.timestamp < previous {
            record.timestamp = previous;
            remarks.add(Remark::TimeRaised, record.location);
        }
        previous = record.timestamp;
    }
}
