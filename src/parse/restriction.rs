//! The names that restrict or delay a write, or choose its author. A write that does not take one of them must
//! refuse it, because a success response means that the whole request took effect.

use serde_json::Value;

/// Declares each restriction with its names, and the advice that its refusal gives.
macro_rules! restrictions {
    ($($(#[$meta:meta])* $variant:ident [$($name:literal),+] => $advice:expr,)+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Restriction {
            $($(#[$meta])* $variant,)+
        }

        const NAMES: &[(&str, Restriction)] = &[$($(($name, Restriction::$variant),)+)+];

        impl Restriction {
            fn advice(self) -> &'static str {
                match self {
                    $(Restriction::$variant => $advice,)+
                }
            }
        }
    };
}

// The names include headers, and the spellings of the client libraries, the command line and other APIs.
restrictions! {
    Allow ["allow"] => "Set a user's rights in the body of PUT …/grants/USER.",
    Banned ["banned"] => "Ban a user with PUT …/bans/USER, and lift the ban with DELETE.",
    DeliverAt ["deliver_at", "deliver-at", "deliverAt"] => "Schedule a message in the body of POST …/messages.",
    Direct ["direct"] => USE_DIRECT,
    DryRun ["dry_run", "dry-run", "dryRun"] =>
        "Only a PATCH of a server or channel, and changes of nodes and replicas, take ?dry_run=true.",
    Era ["era", "Accord-Era"] => "An era is a string that belongs to one channel.",
    Follows ["follows"] => "It is a field of a new message.",
    If ["if"] => "It is a field of a transaction, which can also post a message.",
    IfMatch ["If-Match", "if_match", "ifMatch"] => USE_IF_MATCH,
    /// An HTTP precondition that no write supports.
    Precondition ["If-None-Match", "If-Unmodified-Since"] => USE_IF_MATCH,
    Members ["members"] => "Name members in the body that creates a channel, or use PUT …/members/USER.",
    MembersOnly ["members_only", "membersOnly"] =>
        "Set \"members_only\" in the body that creates or updates a server.",
    Private ["private"] => "Only the body that creates a channel decides whether it is private.",
    /// `quota`, or one of its sizes outside of it.
    Quota ["quota", "stored_bytes", "write_bytes_per_second"] =>
        "Set \"quota\" in the body of a PATCH of the server.",
    Retention ["retention"] => USE_RETENTION,
    /// A field of `retention`, outside of it.
    RetentionLimit ["max_age_ms", "max_messages", "maxAgeMs", "maxMessages"] => USE_RETENTION,
    /// `server` or `channel`, which narrow the rights in a token. They restrict only grants, bans and members.
    Scope ["channel", "server"] => "The path selects the server and the channel.",
    Supersedes ["supersedes"] => "It is a field of a user's new message.",
    Username ["username"] =>
        "It differs from the user of this request or socket, which the URL or the token selects.",
    Users ["users"] => USE_DIRECT,
}

const USE_DIRECT: &str = "Open a direct conversation with POST …/direct. Its users are fixed.";
const USE_IF_MATCH: &str = "For a conditional write, use the header If-Match on POST …/messages, or \"if\" in a transaction.";
const USE_RETENTION: &str = "Set \"retention\" in the body of a PATCH of the server or channel.";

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
