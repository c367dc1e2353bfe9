//! Decides when a channel must be trimmed. Pure.

use accord_machine::directory::settings::Retention;

/// The longest grace period of a channel that is in use. It exceeds the default idle time, so trims alone do
/// not keep a channel awake.
const ACTIVE_GRACE_MS_MAX: u64 = 20_000;
/// The longest grace period of a hibernating channel, which limits how often retention wakes it.
const ASLEEP_GRACE_MS_MAX: u64 = 30 * 60_000;

/// The messages that a channel has.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contents {
    pub(super) count: u64,
    /// The timestamp of the oldest message. `None` if there is none, or the policy has no age limit.
    pub(super) oldest_ms: Option<u64>,
}

/// Returns the time of the next trim if no message is added. An expired message gets a grace period, so that
/// one trim removes many.
pub(super) fn due_ms(policy: Retention, contents: Contents, is_active: bool) -> Option<u64> {
    if policy.max_messages.is_some_and(|max| contents.count > max) {
        return Some(0);
    }
    let age_ms = policy.max_age_ms?;
    let grace_ms = match is_active {
        true => (age_ms / 8).min(ACTIVE_GRACE_MS_MAX),
        false => (age_ms / 4).min(ASLEEP_GRACE_MS_MAX),
    };
    let expiry_ms = contents.oldest_ms?.saturating_add(age_ms);
    Some(expiry_ms.saturating_add(grace_ms + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_applies_at_once_and_the_age_after_a_grace_period() {
        const DAY_MS: u64 = 86_400_000;
        let check = |max_age_ms, count, oldest_ms, is_active| {
            let policy = Retention {
                max_age_ms,
                max_messages: Some(10),
            };
            due_ms(policy, Contents { count, oldest_ms }, is_active)
        };
        assert_eq!(check(None, 10, None, true), None);
        assert_eq!(check(None, 11, None, false), Some(0));
        assert_eq!(check(Some(800), 0, None, true), None);
        assert_eq!(check(Some(800), 1, Some(5_000), true), Some(5_901));
        assert_eq!(check(Some(DAY_MS), 1, Some(0), true), Some(DAY_MS + 20_001));
        assert_eq!(
            check(Some(DAY_MS), 1, Some(0), false),
            Some(DAY_MS + 1_800_001)
        );
        assert_eq!(check(Some(u64::MAX), 1, Some(1), false), Some(u64::MAX));
    }
}
