//! The public types of durable subscriptions: batches, receipts and lag (docs/adr/0054).

use std::fmt::Write as _;

use accord_machine::Committed;
use accord_machine::Pos;
use accord_machine::Text;
use accord_machine::channel::MessagePart;
use accord_machine::directory::subscriptions::SubscriptionId;
use accord_machine::directory::visibility::Visibility;
use accord_transport::NodeId;
use accord_transport::codec;
use bincode::Decode;
use bincode::Encode;
use sha2::Digest as _;
use sha2::Sha256;

pub use accord_machine::directory::subscriptions::Subscription;

/// The maximum number of batches in one pull.
pub const BATCHES_MAX: usize = 32;
/// The feature level from which leases can be extended, failing batches are reported, and changes have a [`ChangeTarget`].
pub const BATCH_CONTROL_LEVEL: u32 = 12;
/// The maximum number of failing batches that a subscription reports.
pub const FAILING_BATCHES_MAX: usize = 20;
/// The limit on a receipt's bytes, which its text doubles.
const RECEIPT_BYTES_MAX: usize = 128;
const CHECKSUM_BYTES: usize = 12;

/// The limits of one pull.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Pull {
    pub lease_ms: u64,
    pub events_max: usize,
    /// At most [`BATCHES_MAX`].
    pub batches_max: usize,
}

/// The next events of one channel, leased to one worker. They are delivered in the order of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct EventBatch {
    pub server: [u8; 16],
    pub channel: [u8; 16],
    pub era: String,
    pub cluster_era: String,
    /// The number of this delivery by the current leader, from 1.
    pub attempt: u32,
    pub receipt: String,
    pub fields: EventBatchFields,
    /// A restore or a recovery has replaced the history that earlier batches came from.
    pub is_new_era: bool,
    pub created: Option<CreatedChannel>,
    /// The oldest retained message, if retention has removed one that was not delivered.
    pub trimmed_below: Option<u64>,
    pub events: Committed,
    /// The time of the channel's deletion. Such a batch has nothing else.
    pub deleted_ms: Option<u64>,
}

accord_machine::optional_fields! {
    pub struct EventBatchFields {
        /// In order of position.
        [level 12, tag 1] targets: Vec<ChangeTarget>,
    }
}

/// The message that an edit or the end of a stream belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ChangeTarget {
    /// The position of the change.
    pub pos: Pos,
    pub username: Text,
    pub agent: Option<Text>,
    /// The whole text and all parts, if the change ends a stream.
    pub text: Option<Text>,
    pub parts: Vec<MessagePart>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CreatedChannel {
    pub name: String,
    pub visibility: Visibility,
    pub created_ms: u64,
}

/// The proof of a lease. It holds all that an acknowledgement needs, so it outlives the leader that issued it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Receipt {
    pub group: u64,
    /// `None` for the batch of a deleted channel.
    pub cursor: Option<ReceiptCursor>,
    /// The node that has the lease in memory.
    pub node: NodeId,
    pub lease: u32,
    pub expires_ms: u64,
}

/// See [`Acknowledge`](accord_machine::channel::Acknowledge).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ReceiptCursor {
    pub era: u64,
    pub replaces: Option<u64>,
    pub pos: Pos,
}

/// A batch that was handed out, without its events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SentBatch {
    pub channel: [u8; 16],
    pub after: Pos,
    pub events: usize,
    pub is_pushed: bool,
    pub receipt: Receipt,
}

/// A batch that keeps failing, and gets no smaller by itself.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FailingBatch {
    pub server: [u8; 16],
    pub batch: SentBatch,
    pub attempts: u32,
}

/// A change to a batch that was handed out. Nodes exchange it, so add variants at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum BatchAction {
    /// Renews its lease, by default for the time that its pull asked for.
    Extend { lease_ms: Option<u64> },
    /// Halves a pushed batch at its next failure.
    Halve,
    /// Halves a pushed batch at every failure, until its range is acknowledged.
    Isolate,
}

/// The events that a subscription has not delivered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lag {
    pub channels: usize,
    /// The time of the oldest such event.
    pub since_ms: Option<u64>,
    /// The reason why a batch that is still not acknowledged has failed.
    pub last_error: Option<String>,
    pub failing: Vec<FailingBatch>,
    /// Whether every node has answered, and knows all its channels that are behind.
    pub is_complete: bool,
}

/// The subscriptions as one node sees them.
#[derive(Clone, Debug, Default)]
pub struct SubscriptionStats {
    pub batches: u64,
    /// The batches that expired or were given back.
    pub failed_batches: u64,
    /// The subscriptions with events that this node has to deliver.
    pub behind: Vec<(Subscription, Lag)>,
}

impl EventBatch {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let has_gap = self.is_new_era || self.trimmed_below.is_some();
        let has_notice = has_gap || self.created.is_some() || self.deleted_ms.is_some();
        !has_notice && self.events.event_count() == 0
    }

    #[must_use]
    pub fn text_bytes(&self) -> usize {
        let targets = self.fields.targets.iter();
        let texts = targets.flat_map(|it| it.parts.iter().map(|part| &part.json).chain(&it.text));
        let events = self.events.events().map(|it| it.text_bytes());
        events.chain(texts.map(|it| it.len())).sum()
    }

    /// Returns the position after each event. A gap or a snapshot has none, so it stays with the next event.
    pub fn boundaries(&self) -> impl Iterator<Item = Pos> {
        let after = self.events.after;
        let events = self.events.events().map(|it| it.pos());
        let creation = self.created.iter().map(move |_| after);
        creation.chain(events.filter(move |pos| *pos > after))
    }

    /// Leaves the events after `pos` to the next batch.
    pub fn truncate(&mut self, pos: Pos) {
        let events = &mut self.events;
        assert!(pos >= events.after, "a batch cannot end before it begins");
        events.through = events.through.min(pos);
        events.messages.retain(|it| it.seq <= pos.seq);
        events.changes.retain(|it| it.pos <= pos);
    }
}

impl Receipt {
    /// Returns the position at which the batch ends, or 0 for a deleted channel.
    #[must_use]
    pub fn pos(&self) -> Pos {
        self.cursor.map(|it| it.pos).unwrap_or_default()
    }

    /// Returns `None` unless this subscription has issued the text.
    #[must_use]
    pub fn parse(subscription: &SubscriptionId, text: &str) -> Option<Receipt> {
        if text.len() > 2 * RECEIPT_BYTES_MAX {
            return None;
        }
        let digit = |byte: u8| u8::try_from(char::from(byte).to_digit(16)?).ok();
        let (pairs, []) = text.as_bytes().as_chunks() else {
            return None;
        };
        let bytes = (pairs.iter()).map(|[high, low]| Some(digit(*high)? << 4 | digit(*low)?));
        let bytes: Vec<u8> = bytes.collect::<Option<_>>()?;
        let (fields, found) = bytes.split_last_chunk()?;
        let receipt = (*found == checksum(subscription, fields)).then_some(fields)?;
        codec::decode::<Receipt, RECEIPT_BYTES_MAX>(receipt).ok()
    }

    pub fn text(&self, subscription: &SubscriptionId) -> String {
        let fields = codec::encode(self);
        let mut text = String::with_capacity(2 * (fields.len() + CHECKSUM_BYTES));
        for byte in fields.iter().chain(&checksum(subscription, &fields)) {
            write!(text, "{byte:02x}").expect("writing to a String cannot fail");
        }
        text
    }
}

/// Clients never see a subscription's id, so they cannot make a receipt.
fn checksum(subscription: &SubscriptionId, fields: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let hash: [u8; 32] = Sha256::digest([subscription, fields].concat()).into();
    *hash.first_chunk().expect("a SHA-256 hash has 32 bytes")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_the_exact_text_of_the_same_subscription_is_a_receipt(
            number: u64,
            has_cursor: bool,
            place: proptest::sample::Index,
            noise: String,
        ) {
            let cursor = ReceiptCursor { era: number, replaces: Some(number), pos: Pos { seq: number, change: number } };
            let receipt = Receipt {
                group: number,
                cursor: has_cursor.then_some(cursor),
                node: number,
                lease: u32::MAX,
                expires_ms: number,
            };
            let text = receipt.text(&[1; 16]);
            prop_assert_eq!(Receipt::parse(&[1; 16], &text), Some(receipt));
            prop_assert_eq!(Receipt::parse(&[2; 16], &text), None);
            let (before, rest) = text.split_at(place.index(text.len()));
            let other = if rest.starts_with('0') { '1' } else { '0' };
            for damaged in [format!("{before}{other}{}", &rest[1..]), before.to_owned(), noise] {
                prop_assert_eq!(Receipt::parse(&[1; 16], &damaged), None);
            }
        }
    }
}
