//! Writes a manifest, unless another run writes one of the same name.
//!
//! The write has the condition `If-None-Match: *`. Some stores ignore or reject that, so each run first writes a
//! *claim* into its own folder, and tests the condition on it. If the test fails, the run lists the claims, and
//! continues only if it finds no other claim and then no manifest. Of two runs, the later to write its claim sees
//! either the other's claim or, once that is deleted, the other's manifest.

use std::io;
use std::io::ErrorKind;
use std::thread;
use std::time::Duration;
use std::time::SystemTime;

use object_store::PutMode;

use super::Bucket;
use crate::backup::target::STAGED;
use crate::backup::target::Store as _;

/// The age, by the store's clock, at which the claim of an interrupted run expires.
const CLAIM_MINUTES: i64 = 30;
/// A run with an older claim starts no write. The rest of [`CLAIM_MINUTES`] covers the retries of its last one.
const OWN_CLAIM_AGE_MAX: Duration = Duration::from_secs(10 * 60);
/// Of runs that see each other's claims, the one that began first waits for the others to withdraw.
const POLLS_MAX: usize = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// `object_store` does not retry a conditional write after a timeout or a conflict.
const ATTEMPTS_MAX: usize = 3;

pub fn run(bucket: &Bucket, folder: &str, name: &str, bytes: &[u8]) -> io::Result<()> {
    #[expect(
        clippy::disallowed_methods,
        reason = "the monotonic clock stops while the machine is suspended"
    )]
    let claimed_at = SystemTime::now();
    let claim = format!("{folder}/{STAGED}");
    // A claim that stays is harmless: it expires, and is deleted with its folder.
    let withdraw = || drop(bucket.delete(&claim));
    let mode = take_claim(bucket, &claim, name).inspect_err(|_| withdraw())?;
    let mut failure = io::Error::other("the run has stalled just before its end");
    for _ in 0..ATTEMPTS_MAX {
        if claimed_at.elapsed().unwrap_or_default() > OWN_CLAIM_AGE_MAX {
            break;
        }
        // A retry fails its condition if an earlier attempt has succeeded, so the content decides.
        let written = bucket.put(name, bytes, &mode);
        let outcome = match (written, bucket.read(name)) {
            (_, Ok(stored)) if stored != bytes => Err(ErrorKind::AlreadyExists.into()),
            (Ok(()), _) | (_, Ok(_)) => Ok(()),
            (Err(error), Err(_)) => {
                failure = error;
                continue;
            }
        };
        withdraw();
        return outcome;
    }
    // The claim stays, because a write may still arrive.
    Err(failure)
}

/// Returns the mode in which the manifest can safely be written.
fn take_claim(bucket: &Bucket, claim: &str, name: &str) -> io::Result<PutMode> {
    bucket.write(claim, claim.as_bytes())?;
    let mode = match bucket.put(claim, claim.as_bytes(), &PutMode::Create) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(PutMode::Create),
        Err(error) if error.kind() == ErrorKind::Unsupported => PutMode::Overwrite,
        Err(error) => return Err(error),
        Ok(()) => PutMode::Create,
    };
    let mut polls = 0;
    while let Some(other) = other_claim(bucket, claim)? {
        polls += 1;
        // Folders sort by the time at which their runs began.
        if other.as_str() < claim || polls == POLLS_MAX {
            return Err(io::Error::other(format!(
                "another backup is finishing. If it was interrupted, wait {CLAIM_MINUTES} minutes or delete {bucket}/{other}"
            )));
        }
        #[expect(clippy::disallowed_methods, reason = "a store sends no events")]
        thread::sleep(POLL_INTERVAL);
    }
    match bucket.read(name) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(mode),
        read => read.and(Err(ErrorKind::AlreadyExists.into())),
    }
}

/// Returns the first claim of another run for the same number, unless all have expired.
fn other_claim(bucket: &Bucket, own: &str) -> io::Result<Option<String>> {
    let (number, objects) = (own.split('-').next(), bucket.objects("")?);
    let claims = objects
        .iter()
        .filter(|(name, _)| name.split('-').next() == number && name.ends_with(STAGED));
    let Some((_, written)) = claims.clone().find(|(name, _)| name == own) else {
        return Err(io::Error::other(
            "the store has no conditional writes, and its listing lacks an object that was just written",
        ));
    };
    let live = claims.filter(|(name, object)| {
        name != own && (written.last_modified - object.last_modified).num_minutes() < CLAIM_MINUTES
    });
    Ok(live.map(|(name, _)| name.clone()).min())
}
