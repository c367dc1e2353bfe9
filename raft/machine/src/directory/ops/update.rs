//! Renames a server or channel, and changes its settings and its quota.

use bincode::{BorrowDecode, Decode, Encode};

use super::{DirectoryOp, State};
use crate::directory::quotas::{self, Quota};
use crate::directory::settings::{self, DATA_BYTES_MAX, Retention, TOPIC_CHARS_MAX};
use crate::directory::{
    CHANGES_LEVEL, CHANNEL_VERSION, NAME_BYTES_MAX, Object, PEOPLE_LEVEL, QUOTA_LEVEL, Record,
    SERVER_VERSION, external_ids, fingerprint, generations, keys, put, record, rules,
    server_members,
};
use crate::{ApplyResult, MachineError, Operation, Overlay, View};

/// Changes some fields of a server or channel.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Update<'a> {
    pub object: Object,
    /// The idempotency key. A repeat with this key changes nothing.
    pub key: Option<&'a str>,
    pub patch: Patch<'a>,
}

/// An [`Update`] of a server that also replaces its quota.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct UpdateWithQuota<'a> {
    pub update: Update<'a>,
    pub quota: Quota,
}

/// An [`Update`] of a server that also sets whether it is for members only, and may replace its quota.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct UpdateWithMembersOnly<'a> {
    /// Boxed, to keep the commands small.
    pub update: Box<Update<'a>>,
    pub quota: Option<Quota>,
    pub is_members_only: bool,
}

/// The new values of an object's fields. `None` keeps a field, and `Some(None)` clears it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Patch<'a> {
    pub name: Option<&'a str>,
    pub topic: Option<Option<&'a str>>,
    pub data: Option<Option<&'a str>>,
    pub retention: Option<Option<Retention>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum UpdateRejection {
    NotFound,
    /// The idempotency key was used with another patch.
    KeyReused,
}

impl Operation for Update<'_> {
    const LEVEL: u32 = CHANGES_LEVEL;
    type Output = ();
    type Rejection = UpdateRejection;

    fn frees_space(&self) -> bool {
        let Patch {
            name, topic, data, ..
        } = self.patch;
        self.patch.retention.is_some() && (name, topic, data) == (None, None, None)
    }
}

impl DirectoryOp for Update<'_> {
    fn is_within_limits(&self, _: &dyn View) -> Result<bool, MachineError> {
        let fits = |text: Option<&str>, bytes_max| text.is_none_or(|text| text.len() <= bytes_max);
        Ok(fits(self.patch.name, NAME_BYTES_MAX)
            && fits(self.patch.topic.flatten(), 4 * TOPIC_CHARS_MAX)
            && fits(self.patch.data.flatten(), DATA_BYTES_MAX))
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        self.run(state, None, None)
    }
}

impl Operation for UpdateWithQuota<'_> {
    const LEVEL: u32 = QUOTA_LEVEL;
    type Output = ();
    type Rejection = UpdateRejection;
}

impl DirectoryOp for UpdateWithQuota<'_> {
    fn is_within_limits(&self, rows: &dyn View) -> Result<bool, MachineError> {
        let is_server = matches!(self.update.object, Object::Server(_));
        Ok(is_server && self.update.is_within_limits(rows)?)
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        self.update.run(state, Some(self.quota), None)
    }
}

impl Operation for UpdateWithMembersOnly<'_> {
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Output = ();
    type Rejection = UpdateRejection;
}

impl DirectoryOp for UpdateWithMembersOnly<'_> {
    fn is_within_limits(&self, rows: &dyn View) -> Result<bool, MachineError> {
        let is_server = matches!(self.update.object, Object::Server(_));
        Ok(is_server && self.update.is_within_limits(rows)?)
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        self.update
            .run(state, self.quota, Some(self.is_members_only))
    }
}

impl Update<'_> {
    fn run(
        &self,
        state: &mut State<'_, '_>,
        quota: Option<Quota>,
        members_only: Option<bool>,
    ) -> ApplyResult<Self> {
        let (rows, object, patch) = (&mut *state.rows, self.object, &self.patch);
        let Some(record) = record(rows, object)? else {
            return Ok(Err(UpdateRejection::NotFound));
        };
        if let Some(key) = &self.key {
            let changes = match (quota, members_only) {
                (None, None) => fingerprint(patch),
                (Some(quota), None) => fingerprint(&(patch, quota)),
                (_, Some(is_on)) => fingerprint(&(patch, quota, "members only", is_on)),
            };
            let request = (fingerprint(key), changes);
            match settings::remember(rows, object, request)? {
                Some(earlier) if earlier == request => return Ok(Ok(())),
                Some(_) => return Ok(Err(UpdateRejection::KeyReused)),
                None => {}
            }
        }
        if patch.name.is_some_and(|name| rename(rows, record, name))
            && external_ids::of(rows, object)?.is_none()
        {
            generations::release(rows, object)?;
        }
        if patch.topic.is_some() || patch.data.is_some() {
            let mut description = settings::description(rows, object)?;
            if let Some(topic) = patch.topic {
                description.topic = topic.map(str::to_owned);
            }
            if let Some(data) = patch.data {
                description.data = data.map(str::to_owned);
            }
            settings::set_description(rows, object, &description);
        }
        if let Some(retention) = patch.retention {
            settings::set_retention(rows, object, retention)?;
        }
        if let Some(quota) = quota {
            quotas::set(rows, object.id(), quota)?;
        }
        if let Some(is_on) = members_only
            && is_on != server_members::is_members_only(rows, object.id())?
        {
            server_members::set_members_only(rows, object.id(), is_on);
            rules::record_change_of_all(rows)?;
        }
        Ok(Ok(()))
    }
}

/// Stores the record with a new name. Returns false if it already has that name.
fn rename(rows: &mut Overlay<'_>, record: Record, name: &str) -> bool {
    match record {
        Record::Server(ordinal, mut server) if server.name != name => {
            name.clone_into(&mut server.name);
            put(rows, keys::server(ordinal), SERVER_VERSION, &server);
        }
        Record::Channel(place, mut channel) if channel.name != name => {
            name.clone_into(&mut channel.name);
            put(rows, keys::channel(&place), CHANNEL_VERSION, &channel);
        }
        Record::Server(..) | Record::Channel(..) => return false,
    }
    true
}
