//! One pass over the input, which either writes or only checks.
//!
//! Restrictions come first, then the messages and the state, and rights last. An interrupted import therefore
//! admits nobody whom the exported channel refused.

use std::collections::BTreeSet;

use uuid::Uuid;

use super::bans::Bans;
use super::destination::{self, Assignment};
use super::export_file::{Export, Loaded, Section};
use super::members::{self, Progress, Roles};
use super::plan::Plan;
use super::record::{Contents, Record};
use super::report::{Remark, Report};
use super::{Options, pipeline, preflight, retention, state};
use crate::channel::Channel;
use crate::directory::List;
use crate::error::Error;
use crate::export::rules::is_refused;
use crate::nodes::Nodes;
use crate::quota;
use accord_common::command;

pub struct Pass<'a> {
    nodes: &'a Nodes,
    options: &'a Options,
    writes: bool,
    /// Whether a deleted server returns under its name.
    recovers_server: bool,
    pub report: Report,
}

impl<'a> Pass<'a> {
    pub fn new(nodes: &'a Nodes, options: &'a Options, writes: bool) -> Pass<'a> {
        Pass {
            nodes,
            options,
            writes,
            recovers_server: false,
            report: Report::default(),
        }
    }

    /// Imports a file that is not an export.
    pub async fn import_messages(
        &mut self,
        channel: &Channel<'_>,
        mut contents: Contents,
    ) -> Result<(), Error> {
        escape_commands(&mut contents);
        let bans = match self.options.keep_times {
            true => Some(Bans::read(self.nodes, &channel.path).await?),
            false => None,
        };
        let plan = Plan::new(channel, &mut contents, self.options.after).await?;
        self.post(channel, plan, bans.as_ref(), &BTreeSet::new())
            .await?;
        self.report.remarks.merge(contents.remarks);
        Ok(())
    }

    /// Writes an exported server with its channels. A server that has channels keeps its own grants and bans.
    pub async fn write_server(
        &mut self,
        export: &mut Export,
        section: &Section,
        existing: Option<Uuid>,
        assignments: &[Assignment],
    ) -> Result<(), Error> {
        let nodes = self.nodes;
        let id = match existing {
            Some(id) => id,
            None => {
                destination::create(nodes, List::Servers, &self.options.server, section).await?
            }
        };
        let path = format!("{}/{id}", List::Servers.path());
        destination::restrict(nodes, id, section).await?;
        self.recovers_server =
            self.options.server == section.name && retention::is_deleted(nodes, section).await?;
        // An existing server may have messages in conversations that the caller cannot list.
        if self.recovers_server && existing.is_none() && !self.options.skip_retention {
            retention::restore(nodes, &path, section).await?;
        }
        let (mut bans, roles) = (Bans::read(nodes, &path).await?, Roles::of(section));
        if id != section.id && !destination::has_channels(nodes, id).await? {
            bans.add(&roles.bans).await?;
            bans.mark_unfinished(section).await?;
        }
        destination::describe(nodes, &path, section).await?;
        self.import_channels(export, Some(id), assignments).await?;
        let is_new = existing.is_none() || bans.is_unfinished(section);
        self.restore_quota(&path, section, is_new).await?;
        if bans.is_unfinished(section) {
            roles.add(nodes, &path, section, &bans).await?;
            bans.mark_finished(section).await?;
        } else if roles.lack_grants(nodes, &path).await? {
            self.remark(Remark::Grants, section);
        }
        self.report_restrictions(&path, section, &roles, &bans)
            .await
    }

    pub async fn import_channels(
        &mut self,
        export: &mut Export,
        server: Option<Uuid>,
        assignments: &[Assignment],
    ) -> Result<(), Error> {
        for assignment in assignments {
            let section = &assignment.section;
            let loaded = export.loader.load(section, self.options.settings());
            let mut loaded = loaded.map_err(|error| self.options.in_file(error))?;
            escape_commands(&mut loaded.contents);
            let Some(server) = server.filter(|_| self.writes || assignment.existing.is_some())
            else {
                self.report.imported += loaded.contents.records.len() as u64;
                self.report.remarks.merge(loaded.contents.remarks);
                if !members::has_token() {
                    loaded
                        .roles
                        .report_unpermitted(section, &mut self.report.remarks);
                    for _ in &loaded.roles.bans {
                        self.remark(Remark::Bans, section);
                    }
                }
                continue;
            };
            let imported = self.import_channel(server, assignment, loaded, assignments.len() > 1);
            let context = format!("the channel \"{}\"", section.name);
            Box::pin(imported)
                .await
                .map_err(|error| error.context(context))?;
        }
        Ok(())
    }

    async fn import_channel(
        &mut self,
        server: Uuid,
        assignment: &Assignment,
        loaded: Loaded,
        is_one_of_several: bool,
    ) -> Result<(), Error> {
        let Loaded {
            mut contents,
            roles,
            state,
        } = loaded;
        let (nodes, section) = (self.nodes, &assignment.section);
        let channel = assignment.open(nodes, server).await?;
        let mut bans = Bans::read(nodes, &channel.path).await?;
        // The restrictions of any other channel are newer than the export's.
        let is_new =
            assignment.existing != Some(section.id) && channel.head().await?.position.seq == 0;
        if is_new && self.writes {
            bans.add(&roles.bans).await?;
            let is_recovery = self.recovers_server
                || section.server_id == Some(server)
                    && retention::is_deleted(nodes, section).await?;
            if is_recovery && !self.options.skip_retention {
                retention::restore(nodes, &channel.path, section).await?;
            }
        }
        if !is_new || self.writes {
            self.report_restrictions(&channel.path, section, &roles, &bans)
                .await?;
        }
        if assignment.mirrors_slack(&channel).await? {
            contents.is_matched_by_time = self.options.keep_times && self.options.after.is_none();
            if section.private && !section.direct && roles.omit_a_member(&channel).await? {
                self.remark(Remark::SlackMembers, section);
            }
        }
        let plan = Plan::new(&channel, &mut contents, self.options.after).await?;
        if section.direct && is_one_of_several && plan.check_unused().is_err() {
            self.remark(Remark::DirectInUse, section);
            return Ok(());
        }
        let is_own = plan.is_prefix || bans.is_unfinished(section);
        let progress = roles
            .progress(&channel, section, &plan, &bans, is_new)
            .await?;
        if progress == Progress::Due && self.writes {
            bans.mark_unfinished(section).await?;
        }
        let guests = match is_own && section.private && !section.direct {
            true => members::guests(&channel, &plan).await?,
            false => BTreeSet::new(),
        };
        self.post(&channel, plan, Some(&bans), &guests).await?;
        self.report.remarks.merge(contents.remarks);
        let missing = state::missing(&channel, &state).await?;
        match missing.filter(|it| is_own || it.is_empty()) {
            Some(missing) if self.writes => state::write(&channel, missing).await?,
            Some(_) => {}
            None => self.remark(Remark::State, section),
        }
        if is_own && self.writes && (!section.direct || bans.is_permitted) {
            destination::describe(nodes, &channel.path, section).await?;
        }
        if !bans.is_permitted {
            roles.report_unpermitted(section, &mut self.report.remarks);
        }
        match progress {
            // Members who join last have no unread messages.
            Progress::Due if self.writes => {
                roles.add(nodes, &channel.path, section, &bans).await?;
                bans.mark_finished(section).await?;
            }
            Progress::Outdated => self.remark(Remark::Members, section),
            Progress::Due | Progress::Done => {}
        }
        Ok(())
    }

    async fn post(
        &mut self,
        channel: &Channel<'_>,
        plan: Plan<'_>,
        bans: Option<&Bans<'_>>,
        guests: &BTreeSet<String>,
    ) -> Result<(), Error> {
        plan.check_unused()?;
        self.report.imported += plan.pending.len() as u64;
        self.report.already_present +=
            (plan.records.len() - plan.pending.len() - plan.expired) as u64;
        let is_banned = |user: &&String| bans.is_some_and(|bans| bans.users.contains(*user));
        let banned = |records: &mut dyn Iterator<Item = &Record>| -> BTreeSet<String> {
            records
                .flat_map(Record::users)
                .filter(is_banned)
                .cloned()
                .collect()
        };
        let (writing, all) = (
            banned(&mut plan.incomplete()),
            banned(&mut plan.records.iter()),
        );
        if !self.writes {
            return preflight::check(channel, &plan, &(guests | &writing)).await;
        }
        let write = async {
            if let Some(bans) = bans {
                bans.put(&writing, true).await?;
            }
            preflight::check(channel, &plan, &BTreeSet::new()).await?;
            pipeline::write(channel, plan).await
        };
        let written = members::with_guests(channel, guests, write).await;
        if all.is_empty() {
            return written;
        }
        // This covers the bans of an interrupted run, but none that a manager has lifted meanwhile.
        let closed = async {
            let current = Bans::read(self.nodes, &channel.path).await?;
            current.put(&(&all & &current.users), false).await
        };
        written.and(closed.await)
    }

    /// Gives a new server the exported quota, unless it has its own. This comes after the messages, because the
    /// exported server may have been full.
    async fn restore_quota(
        &mut self,
        path: &str,
        section: &Section,
        is_new: bool,
    ) -> Result<(), Error> {
        let Some(exported) = section.quota else {
            return Ok(());
        };
        let mut current = quota::read(self.nodes, path).await?;
        if is_new && current == quota::Quota::default() {
            match quota::write(self.nodes, path, exported).await {
                Ok(written) => current = written,
                Err(error) if is_refused(&error) => {}
                Err(error) => return Err(error.context("the quota")),
            }
        }
        if current != exported {
            self.remark(Remark::Quota, section);
        }
        Ok(())
    }

    /// Reports the exported restrictions that the destination lacks.
    async fn report_restrictions(
        &mut self,
        path: &str,
        section: &Section,
        roles: &Roles,
        bans: &Bans<'_>,
    ) -> Result<(), Error> {
        for _ in roles.bans.difference(&bans.users) {
            self.remark(Remark::Bans, section);
        }
        if retention::differs(self.nodes, path, section).await? {
            self.remark(Remark::Retention, section);
        }
        Ok(())
    }

    fn remark(&mut self, remark: Remark, section: &Section) {
        self.report.remarks.add(remark, section.location);
    }
}

/// Prefixes commands with a space, so that an imported `/ask` does not call its agent again. Every `/word` is
/// escaped, because the configured agents may differ between nodes and between runs. A streamed message, or one
/// with its own timestamp, calls no agent.
fn escape_commands(contents: &mut Contents) {
    for record in &mut contents.records {
        let may_call = record.timestamp.is_none() && !record.is_streamed();
        if may_call && command::parse_command(&record.message).is_some() {
            record.message.insert(0, ' ');
            contents.remarks.add(Remark::Command, record.location);
        }
    }
}
