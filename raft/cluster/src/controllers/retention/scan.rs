//! Lists the channels that a set of policies covers, one page at a time.

use std::collections::VecDeque;

use accord_machine::MachineError;
use accord_machine::View;
use accord_machine::directory;
use accord_machine::directory::Object;
use accord_machine::directory::moves;
use accord_machine::directory::settings;
use accord_storage::GroupId;
use accord_transport::NodeId;

/// The number of directory rows per read.
const PAGE_ROWS: usize = 256;
/// The maximum number of queued objects. Beyond it, one scan of all policies replaces them.
const QUEUED_MAX: usize = 4_096;

#[derive(Default)]
pub(super) struct Scan(VecDeque<Step>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The objects with a policy of their own, after this one.
    Policies(Option<Object>),
    /// The channels of a server, after this ordinal.
    Server([u8; 16], Option<u64>),
    Channel([u8; 16]),
}

impl From<Object> for Step {
    fn from(object: Object) -> Step {
        match object {
            Object::Server(server) => Step::Server(server, None),
            Object::Channel(_, channel) => Step::Channel(channel),
        }
    }
}

impl Scan {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Queues all policies, unless such a scan is waiting to begin.
    pub(super) fn add_all(&mut self) {
        if !self.0.contains(&Step::Policies(None)) {
            self.0.push_back(Step::Policies(None));
        }
    }

    /// Queues the objects whose policy changed after the revision `after`, up to `last`. They go first.
    pub(super) fn add_changes(
        &mut self,
        rows: &dyn View,
        after: u64,
        last: u64,
    ) -> Result<(), MachineError> {
        for revision in after + 1..=last {
            match settings::retention_changed(rows, revision)?.map(Step::from) {
                Some(step) if self.0.contains(&step) => {}
                Some(step) if self.0.len() < QUEUED_MAX => self.0.push_front(step),
                Some(_) | None => {
                    self.0 = VecDeque::from([Step::Policies(None)]);
                    break;
                }
            }
        }
        Ok(())
    }

    /// Takes one step, and returns the groups that it found with a replica on `node`.
    pub(super) fn next_page(
        &mut self,
        rows: &dyn View,
        node: NodeId,
    ) -> Result<Vec<GroupId>, MachineError> {
        let channels = match self.0.pop_front() {
            None => Vec::new(),
            Some(Step::Policies(after)) => {
                let policies = settings::policies(rows, after, PAGE_ROWS)?;
                if let Some((last, _)) = policies.get(PAGE_ROWS - 1) {
                    self.0.push_front(Step::Policies(Some(*last)));
                }
                for (object, _) in policies {
                    self.0.push_front(object.into());
                }
                Vec::new()
            }
            Some(Step::Server(server, after)) => {
                let channels = directory::channels(rows, &server, after, PAGE_ROWS)?;
                if let Some((last, _)) = channels.get(PAGE_ROWS - 1) {
                    self.0.push_front(Step::Server(server, Some(*last)));
                }
                channels.into_iter().map(|(_, channel)| channel).collect()
            }
            Some(Step::Channel(id)) => Vec::from_iter(directory::channel(rows, &id)?),
        };
        let mut here = Vec::new();
        for channel in channels {
            let is_voter = moves::placement(rows, &channel)?.voters.contains(&node);
            here.extend(is_voter.then_some(GroupId(channel.group)));
        }
        Ok(here)
    }
}
