//! The names that restrict or delay a write, or choose its author. A write that does not take one of them must
//! refuse it, because a success response means that the whole request took effect.

use serde_json::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restriction {
    Allow,
    Banned,
    DeliverAt,
    Direct,
    DryRun,
    Era,
    Follows,
    If,
    IfMatch,
    /// An HTTP precondition that no write supports.
    Precondition,
    Members,
    MembersOnly,
    Private,
    /// `quota`, or one of its sizes outside of it.
    Quota,
    Retention,
    /// A field of `retention`, outside of it.
    RetentionLimit,
    /// `server` or `channel`, which narrow the rights in a token. They restrict only grants, bans and members.
    Scope,
    Username,
    Users,
}

const NAMES: [(&str, Restriction); 34] = [
    ("allow", Restriction::Allow),
    ("banned", Restriction::Banned),
    ("channel", Restriction::Scope),
    ("deliver_at", Restriction::DeliverAt),
    ("direct", Restriction::Direct),
    ("dry_run", Restriction::DryRun),
    ("era", Restriction::Era),
    ("follows", Restriction::Follows),
    ("if", Restriction::If),
    ("max_age_ms", Restriction::RetentionLimit),
    ("max_messages", Restriction::RetentionLimit),
    ("members", Restriction::Members),
    ("members_only", Restriction::MembersOnly),
    ("private", Restriction::Private),
    ("quota", Restriction::Quota),
    ("retention", Restriction::Retention),
    ("server", Restriction::Scope),
    ("stored_bytes", Restriction::Quota),
    ("username", Restriction::Username),
    ("users", Restriction::Users),
    ("write_bytes_per_second", Restriction::Quota),
    // Headers.
    ("Accord-Era", Restriction::Era),
    ("If-Match", Restriction::IfMatch),
    ("If-None-Match", Restriction::Precondition),
    ("If-Unmodified-Since", Restriction::Precondition),
    // The spellings of the client libraries, the command line and other APIs.
    ("deliver-at", Restriction::DeliverAt),
    ("deliverAt", Restriction::DeliverAt),
    ("dry-run", Restriction::DryRun),
    ("dryRun", Restriction::DryRun),
    ("if_match", Restriction::IfMatch),
    ("ifMatch", Restriction::IfMatch),
    ("maxAgeMs", Restriction::RetentionLimit),
    ("maxMessages", Restriction::RetentionLimit),
    ("membersOnly", Restriction::MembersOnly),
];

/// The part of a request that holds a restriction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Field,
    Parameter,
    Header,
}

/// A restriction in a place where the write does not take it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Misplaced {
    pub restriction: Restriction,
    pub name: &'static str,
    pub place: Place,
    pub value: Value,
}

impl Misplaced {
    /// Returns the restriction of this name, with the value `null`.
    pub fn named(name: &str, place: Place) -> Option<Misplaced> {
        // Case matters only in the API's own fields and parameters, which have no hyphens and no capitals.
        let is_foreign = |letter: char| letter == '-' || letter.is_ascii_uppercase();
        let matches = |known: &str| {
            known.eq_ignore_ascii_case(name) && (known == name || known.contains(is_foreign))
        };
        let &(name, restriction) = NAMES.iter().find(|(known, _)| matches(known))?;
        Some(Misplaced {
            restriction,
            name,
            place,
            value: Value::Null,
        })
    }

    /// Sets the value from a parameter or a header, which has no JSON type.
    pub fn with_text(mut self, text: &str) -> Misplaced {
        self.value = match (self.restriction, text.parse()) {
            (Restriction::Username, _) | (_, Err(_)) => text.into(),
            (_, Ok(flag)) => Value::Bool(flag),
        };
        self
    }

    /// Whether the value restricts nothing, on a write whose target has no such property.
    pub fn is_neutral(&self) -> bool {
        use Restriction::*;
        match (self.restriction, &self.value) {
            (_, Value::Null) => true,
            (Banned | Direct | DryRun | MembersOnly | Private, Value::Bool(is_set)) => !is_set,
            (Members | Users, Value::Array(names)) => names.is_empty(),
            (If, Value::Object(conditions)) => conditions.is_empty(),
            _ => false,
        }
    }

    /// Returns the error message, which says where the restriction belongs.
    pub fn refusal(&self) -> String {
        let place = match self.place {
            Place::Field => "field",
            Place::Parameter => "query parameter",
            Place::Header => "header",
        };
        let (name, advice) = (self.name, self.restriction.advice());
        format!("This write cannot apply the {place} \"{name}\"; nothing was written. {advice}")
    }
}

impl Restriction {
    fn advice(self) -> &'static str {
        use Restriction::*;
        match self {
            Allow => "Set a user's rights in the body of PUT …/grants/USER.",
            Banned => "Ban a user with PUT …/bans/USER, and lift the ban with DELETE.",
            DeliverAt => "Schedule a message in the body of POST …/messages.",
            Direct | Users => "Open a direct conversation with POST …/direct. Its users are fixed.",
            DryRun => {
                "Only a PATCH of a server or channel, and changes of nodes and replicas, take ?dry_run=true."
            }
            Era => "An era is a string that belongs to one channel.",
            Follows => "It is a field of a new message.",
            If => "It is a field of a transaction, which can also post a message.",
            IfMatch | Precondition => {
                "For a conditional write, use the header If-Match on POST …/messages, or \"if\" in a transaction."
            }
            Members => {
                "Name members in the body that creates a channel, or use PUT …/members/USER."
            }
            MembersOnly => "Set \"members_only\" in the body that creates or updates a server.",
            Private => "Only the body that creates a channel decides whether it is private.",
            Quota => "Set \"quota\" in the body of a PATCH of the server.",
            Retention | RetentionLimit => {
                "Set \"retention\" in the body of a PATCH of the server or channel."
            }
            Scope => "The path selects the server and the channel.",
            Username => {
                "It differs from the user of this request or socket, which the URL or the token selects."
            }
        }
    }
}
