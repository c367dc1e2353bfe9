//! The retry policy for failed attempts. Time and randomness are arguments.
//!
//! Transient failures are retried with exponential backoff and jitter, so that jobs that failed together do
//! not retry together. Permanent failures, which include most 4xx responses, are not retried, because each
//! call may cost money.

use std::time::Duration;
use std::time::SystemTime;

use crate::config::agents::RetryPolicy;

/// The cap on `Retry-After`. A user is waiting for the reply in a chat.
pub const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);

/// The first delay after a conflict. The service is healthy, so the delay only has to separate competing jobs.
const CONFLICT_BACKOFF: Duration = Duration::from_millis(10);

/// A failed attempt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct Failure {
    pub kind: FailureKind,
    /// A description that may be posted in the channel. It must not contain response content or secrets.
    pub detail: String,
    /// The service's own error message, for operators.
    pub reason: Option<String>,
    /// The delay that the service requested.
    pub retry_after: Option<Duration>,
    /// Whether the failure is transient, so that a retry may succeed.
    pub is_transient: bool,
}

/// The category of a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The connection or the TLS handshake failed.
    Connect,
    /// A timeout expired.
    Timeout,
    /// The response had a non-success HTTP status.
    Status(u16),
    /// The response was truncated.
    Cut,
    /// The response was malformed.
    Garbage,
    /// The response exceeded the size limit.
    TooLarge,
    /// A local error: an unknown agent, a failed channel read, or a bug.
    Internal,
    /// The command was deleted.
    Changed,
    /// The conditions of a webhook's transaction failed.
    Conflict,
}

/// The retry decision after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryDecision {
    RetryAfter(Duration),
    GiveUp,
}

impl Failure {
    pub fn new(kind: FailureKind, detail: impl Into<String>) -> Failure {
        Failure {
            kind,
            detail: detail.into(),
            reason: None,
            retry_after: None,
            is_transient: kind.is_transient(),
        }
    }

    pub fn internal(detail: &str) -> Failure {
        Failure::new(FailureKind::Internal, detail)
    }

    /// Creates a permanent failure, even if `kind` is normally transient.
    pub fn permanent(kind: FailureKind, detail: impl Into<String>) -> Failure {
        Failure {
            is_transient: false,
            ..Failure::new(kind, detail)
        }
    }

    /// Returns the description and the service's error message, for the log and the job record.
    pub fn full_message(&self) -> String {
        match &self.reason {
            Some(reason) => format!("{}: {reason}", self.detail),
            None => self.detail.clone(),
        }
    }
}

impl FailureKind {
    /// The metric labels of all kinds, so that every series exists from startup.
    pub const NAMES: [&'static str; 9] = [
        "connect",
        "timeout",
        "status",
        "cut",
        "garbage",
        "too_large",
        "internal",
        "changed",
        "conflict",
    ];

    /// Returns this kind's index in [`FailureKind::NAMES`].
    pub fn index(self) -> usize {
        match self {
            FailureKind::Connect => 0,
            FailureKind::Timeout => 1,
            FailureKind::Status(_) => 2,
            FailureKind::Cut => 3,
            FailureKind::Garbage => 4,
            FailureKind::TooLarge => 5,
            FailureKind::Internal => 6,
            FailureKind::Changed => 7,
            FailureKind::Conflict => 8,
        }
    }

    /// Returns true if failures of this kind are transient by default.
    fn is_transient(self) -> bool {
        match self {
            // Request Timeout, Too Early and Too Many Requests are transient despite being 4xx. A service
            // returns Conflict while it still processes the previous attempt with the same idempotency key.
            FailureKind::Status(status) => matches!(status, 408 | 409 | 425 | 429 | 500..=599),
            // A retry would produce an equally large response.
            FailureKind::TooLarge => false,
            FailureKind::Changed => false,
            FailureKind::Connect
            | FailureKind::Timeout
            | FailureKind::Cut
            | FailureKind::Garbage
            | FailureKind::Conflict
            | FailureKind::Internal => true,
        }
    }
}

/// Decides whether and when to retry. `attempt` starts at 1, and `random` provides the jitter.
pub fn decide(policy: &RetryPolicy, attempt: u32, failure: &Failure, random: u64) -> RetryDecision {
    if attempt >= policy.attempts_max || !failure.is_transient {
        return RetryDecision::GiveUp;
    }
    RetryDecision::RetryAfter(delay(policy, attempt, failure, random))
}

/// Returns the delay after a failed attempt.
pub fn delay(policy: &RetryPolicy, attempt: u32, failure: &Failure, random: u64) -> Duration {
    let policy = match failure.kind {
        FailureKind::Conflict => RetryPolicy {
            backoff: CONFLICT_BACKOFF,
            ..*policy
        },
        _ => *policy,
    };
    let pause = backoff(&policy, attempt, random);
    let asked = failure.retry_after.unwrap_or_default().min(RETRY_AFTER_MAX);
    // Honour the requested delay, and add jitter so that jobs do not all retry at the same instant.
    match asked > pause {
        true => asked.saturating_add(pause / 4),
        false => pause,
    }
}

/// Returns the exponential backoff for `attempt`, jittered to between 50% and 100% of its value.
pub fn backoff(policy: &RetryPolicy, attempt: u32, random: u64) -> Duration {
    let doubled = 1_u32
        .checked_shl(attempt.saturating_sub(1))
        .unwrap_or(u32::MAX);
    let whole = policy
        .backoff
        .saturating_mul(doubled)
        .min(policy.backoff_max);
    let half = whole / 2;
    let more = u64::try_from(half.as_micros()).unwrap_or(u64::MAX);
    half + Duration::from_micros(random % more.saturating_add(1))
}

/// Parses a `Retry-After` value, given as whole seconds or an HTTP date. Returns `None` if it is invalid.
pub fn retry_after(value: &str, now: SystemTime) -> Option<Duration> {
    let value = value.trim();
    if !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit()) {
        // Saturate on overflow.
        return Some(Duration::from_secs(value.parse().unwrap_or(u64::MAX)));
    }
    let at = httpdate::parse_http_date(value).ok()?;
    Some(at.duration_since(now).unwrap_or_default())
}

/// Parses a retry delay in milliseconds, which some providers send for better precision.
pub fn retry_after_ms(value: &str) -> Option<Duration> {
    let millis: f64 = value.trim().parse().ok()?;
    Duration::try_from_secs_f64(millis / 1000.0).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const POLICY: RetryPolicy = RetryPolicy {
        attempts_max: 5,
        backoff: Duration::from_millis(100),
        backoff_max: Duration::from_secs(1),
    };

    fn failure(kind: FailureKind) -> Failure {
        Failure::new(kind, "it failed")
    }

    #[test]
    fn what_can_get_better_is_tried_again() {
        let retried = |kind: FailureKind| kind.is_transient();
        for kind in [
            FailureKind::Connect,
            FailureKind::Timeout,
            FailureKind::Cut,
            FailureKind::Garbage,
            FailureKind::Internal,
        ] {
            assert!(retried(kind), "{kind:?}");
        }
        assert!(!retried(FailureKind::Changed));
        for status in [408, 409, 425, 429, 500, 502, 503, 504, 599] {
            assert!(retried(FailureKind::Status(status)), "{status}");
        }
        // Redirects too: they are not followed, so they are a mistake in the configuration.
        for status in [
            100, 204, 301, 307, 400, 401, 402, 403, 404, 410, 413, 422, 600,
        ] {
            assert!(!retried(FailureKind::Status(status)), "{status}");
        }
        assert!(!retried(FailureKind::TooLarge));
        let permanent = Failure::permanent(FailureKind::Status(429), "no money");
        assert_eq!(decide(&POLICY, 1, &permanent, 0), RetryDecision::GiveUp);
    }

    #[test]
    fn retry_after_has_two_forms() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(784_111_777);
        let after = |text| retry_after(text, now);
        assert_eq!(after("0"), Some(Duration::ZERO));
        assert_eq!(after(" 120 "), Some(Duration::from_secs(120)));
        assert_eq!(
            after("Sun, 06 Nov 1994 08:49:47 GMT"),
            Some(Duration::from_secs(10))
        );
        assert_eq!(after("Sat, 06 Nov 1993 08:49:47 GMT"), Some(Duration::ZERO));
        assert_eq!(
            after("99999999999999999999"),
            Some(Duration::from_secs(u64::MAX))
        );
        for bad in ["", "-1", "1.5", "soon", "1 s"] {
            assert_eq!(after(bad), None, "{bad}");
        }
        assert_eq!(retry_after_ms(" 1250"), Some(Duration::from_millis(1_250)));
        assert_eq!(retry_after_ms("0.5"), Some(Duration::from_micros(500)));
        for bad in ["", "-1", "inf", "NaN", "soon"] {
            assert_eq!(retry_after_ms(bad), None, "{bad}");
        }
    }

    #[test]
    fn every_kind_has_a_name_of_its_own() {
        let names = [
            FailureKind::Connect,
            FailureKind::Timeout,
            FailureKind::Status(500),
            FailureKind::Cut,
            FailureKind::Garbage,
            FailureKind::TooLarge,
            FailureKind::Internal,
            FailureKind::Changed,
            FailureKind::Conflict,
        ]
        .map(|kind| FailureKind::NAMES[kind.index()]);
        assert_eq!(names, FailureKind::NAMES);
    }

    fn policy() -> impl Strategy<Value = RetryPolicy> {
        (1..100_u32, 1..10_000_u64, 1..100_000_u64).prop_map(|(attempts_max, first, more)| {
            RetryPolicy {
                attempts_max,
                backoff: Duration::from_millis(first),
                backoff_max: Duration::from_millis(first + more),
            }
        })
    }

    proptest! {
        #[test]
        fn pauses_grow_within_their_bounds(policy in policy(), random in any::<u64>()) {
            let mut whole = policy.backoff;
            for attempt in 1..policy.attempts_max {
                let next = decide(&policy, attempt, &failure(FailureKind::Connect), random);
                let RetryDecision::RetryAfter(pause) = next else {
                    panic!("given up at {attempt} of {}", policy.attempts_max);
                };
                prop_assert!(pause >= whole / 2 && pause <= whole, "{pause:?} of {whole:?}");
                whole = (whole * 2).min(policy.backoff_max);
            }
        }

        #[test]
        fn the_last_attempt_is_the_last(
            policy in policy(),
            over in 0..5_u32,
            random in any::<u64>(),
        ) {
            let attempt = policy.attempts_max + over;
            let next = decide(&policy, attempt, &failure(FailureKind::Connect), random);
            prop_assert_eq!(next, RetryDecision::GiveUp);
        }

        #[test]
        fn nobody_is_asked_sooner_than_it_said(
            asked in 0..2_000_u64,
            attempt in 1..5_u32,
            random in any::<u64>(),
        ) {
            let asked = Duration::from_secs(asked);
            let failure = Failure {
                retry_after: Some(asked),
                ..failure(FailureKind::Status(429))
            };
            let RetryDecision::RetryAfter(pause) = decide(&POLICY, attempt, &failure, random) else {
                panic!("given up at {attempt}");
            };
            prop_assert!(pause >= asked.min(RETRY_AFTER_MAX));
            prop_assert!(pause <= RETRY_AFTER_MAX + POLICY.backoff_max);
        }

        #[test]
        fn no_attempt_and_no_header_panics(
            attempt in any::<u32>(),
            random in any::<u64>(),
            text in any::<String>(),
        ) {
            let endless = RetryPolicy { attempts_max: u32::MAX, ..POLICY };
            let _ = decide(&endless, attempt, &failure(FailureKind::Timeout), random);
            let _ = retry_after(&text, SystemTime::UNIX_EPOCH);
            let _ = retry_after_ms(&text);
        }
    }
}
