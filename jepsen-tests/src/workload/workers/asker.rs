//! A user who sends commands, changes them and their context, cancels them, and reads the answers.

use serde_json::json;

use super::{AGENT, Session, USER, cancel_request, follower, job_path};
use crate::client::wire::ChannelRef;
use crate::history::workers::{Command, Entry, InterventionKind};
use crate::workload::changes::pace;
use crate::workload::changes::requests::Request;

/// The asker changes only this many of its newest commands, whose jobs are likely to be unfinished.
const RECENT_COMMANDS: usize = 2;

struct Asker {
    session: Session,
    channel: ChannelRef,
    /// Makes the texts unique in the run.
    name: String,
    texts: u64,
    /// The newest commands that it has not deleted.
    recent: Vec<Command>,
    /// The `seq` of its newest message that is not a command.
    note: Option<u64>,
}

pub(super) async fn run(mut session: Session, index: usize, per_second: f64) {
    let Some(mut channels) = session.channels().await else {
        return;
    };
    let mut pace = pace(per_second, &mut session.rng);
    let mut phase = session.context.phase.clone();
    let mut asker = Asker {
        session,
        channel: channels.swap_remove(index),
        name: format!("asker-{index}"),
        texts: 0,
        recent: Vec::new(),
        note: None,
    };
    while pace.wait(&mut phase).await {
        Box::pin(asker.act()).await;
    }
}

impl Asker {
    async fn act(&mut self) -> Option<()> {
        if self.recent.is_empty() {
            return self.ask().await;
        }
        let place = self.session.rng.below(self.recent.len() as u64) as usize;
        let Command { job, seq, .. } = self.recent[place].clone();
        let (kind, request) = match self.session.rng.below(24) {
            0..11 => return self.ask().await,
            11..14 => return self.change_context().await,
            14..16 => return self.read().await,
            16..20 => {
                let text = self.command_text();
                (InterventionKind::Edit(text.clone()), self.edit(seq, text))
            }
            20 => {
                self.recent.remove(place);
                (InterventionKind::Delete, self.change("DELETE", seq, ""))
            }
            21 => (
                InterventionKind::Cancel,
                cancel_request(&self.channel, &job),
            ),
            _ => {
                let request = Request::get(job_path(&self.channel, &job));
                let found = self.session.expect(&request, &[]).await.json()?;
                let reply = found["reply_seq"].as_u64()?;
                (InterventionKind::Stop, self.change("POST", reply, "/stop"))
            }
        };
        self.session.intervene(&job, kind, &request).await;
        Some(())
    }

    async fn ask(&mut self) -> Option<()> {
        let text = self.command_text();
        let body = json!({"message": text});
        let posted = self.session.post(&self.channel, body).await?;
        let command = Command {
            channel: self.channel.channel.clone(),
            job: posted["id"].as_str()?.to_owned(),
            seq: posted["seq"].as_u64()?,
            text,
        };
        self.session.record(Entry::Command(command.clone()));
        self.recent.insert(0, command);
        self.recent.truncate(RECENT_COMMANDS);
        Some(())
    }

    /// Posts a message, and edits it the next time. Later commands have it in their context.
    async fn change_context(&mut self) -> Option<()> {
        let text = self.text();
        match self.note.take() {
            Some(seq) => drop(self.session.expect(&self.edit(seq, text), &[410]).await),
            None => {
                let body = json!({"message": text});
                self.note = self.session.post(&self.channel, body).await?["seq"].as_u64();
            }
        }
        Some(())
    }

    async fn read(&mut self) -> Option<()> {
        let invoked = self.session.context.clock.now();
        let (_, messages) = follower::read_page(&mut self.session, &self.channel).await?;
        self.session.record(Entry::Read { invoked, messages });
        Some(())
    }

    fn edit(&self, seq: u64, text: String) -> Request {
        Request {
            body: Some(json!({"message": text})),
            key: Some(text),
            ..self.change("PATCH", seq, "")
        }
    }

    fn change(&self, method: &'static str, seq: u64, suffix: &str) -> Request {
        let path = self.channel.messages();
        Request {
            method,
            ..Request::get(format!("{path}/{seq}{suffix}?username={USER}"))
        }
    }

    fn command_text(&mut self) -> String {
        format!("/{AGENT} {}", self.text())
    }

    fn text(&mut self) -> String {
        self.texts += 1;
        format!("{}-{}", self.name, self.texts)
    }
}
