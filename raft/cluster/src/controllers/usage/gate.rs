//! Decides whether a server's quota admits a write on this node. Times are durations since the node's start.

use std::time::Duration;

use accord_machine::channel::Demand;
use accord_machine::directory::quotas::Quota;

use crate::api::QuotaExceeded;

/// The length of the burst that a rate allows after a pause.
const BURST: Duration = Duration::from_secs(1);
/// The time after which the measurements normally include an admitted write.
const MEASUREMENT_DELAY: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Gate {
    quota: Quota,
    measured_bytes: u64,
    /// A new estimate starts after each [`MEASUREMENT_DELAY`] and lasts twice as long. So the older one covers the
    /// delay, and neither counts for long what was deleted at once, or stored nothing.
    estimates: Vec<Estimate>,
    /// The time at which the rate will have paid for all writes so far, on any node.
    paid_at: Duration,
    /// The number of writes that have passed the size limit and may replace stored bytes, such as edits.
    replacements: u64,
}

/// An earlier measurement plus the bytes that this node has admitted since. It covers the delay of the measurements.
#[derive(Clone, Copy, Debug)]
struct Estimate {
    bytes: u64,
    started_at: Duration,
    updated_at: Duration,
}

impl Gate {
    pub(super) fn quota(&self) -> Quota {
        self.quota
    }

    pub(super) fn replacements(&self) -> u64 {
        self.replacements
    }

    pub(super) fn set_quota(&mut self, quota: Quota) {
        if quota.write_bytes_per_second != self.quota.write_bytes_per_second {
            self.paid_at = Duration::ZERO;
        }
        self.quota = quota;
    }

    pub(super) fn set_measured(&mut self, bytes: u64) {
        self.refund(self.measured_bytes.saturating_sub(bytes));
        self.measured_bytes = bytes;
    }

    /// Lowers the estimate by bytes that were not stored, or have been freed.
    pub(super) fn refund(&mut self, bytes: u64) {
        for estimate in &mut self.estimates {
            estimate.bytes = estimate.bytes.saturating_sub(bytes);
        }
    }

    /// Admits a write while the server is below its limits, however large the write is.
    pub(super) fn admit(&mut self, demand: Demand, now: Duration) -> Result<(), QuotaExceeded> {
        self.estimates.retain(|it| {
            now < it.updated_at + MEASUREMENT_DELAY && now < it.started_at + 2 * MEASUREMENT_DELAY
        });
        let estimates = self.estimates.iter().map(|it| it.bytes);
        let estimated = estimates.max().unwrap_or(0);
        if let Some(limit) = self.quota.stored_bytes
            && demand.is_refusable
            && self.measured_bytes.max(estimated) >= limit
        {
            return Err(QuotaExceeded::StoredBytes(limit));
        }
        self.admit_to_rate(demand, now)?;
        self.replacements +=
            u64::from(demand.is_refusable && demand.written_bytes > demand.added_bytes);
        let newest = self.estimates.last();
        if newest.is_none_or(|it| now >= it.started_at + MEASUREMENT_DELAY) {
            self.estimates.push(Estimate {
                bytes: self.measured_bytes,
                started_at: now,
                updated_at: now,
            });
        }
        for estimate in &mut self.estimates {
            estimate.bytes = estimate.bytes.saturating_add(demand.added_bytes);
            estimate.updated_at = now;
        }
        Ok(())
    }

    pub(super) fn admit_to_rate(
        &mut self,
        demand: Demand,
        now: Duration,
    ) -> Result<(), QuotaExceeded> {
        if let Some(rate) = self.quota.write_bytes_per_second
            && demand.is_refusable
            && self.paid_at >= now + BURST
        {
            let wait = self.paid_at.saturating_sub(now + BURST);
            let wait_s = u16::try_from(wait.as_secs() + 1).unwrap_or(u16::MAX);
            return Err(QuotaExceeded::WriteRate { rate, wait_s });
        }
        self.charge(demand.written_bytes, now);
        Ok(())
    }

    /// Charges bytes to the rate, also those that another node has admitted.
    pub(super) fn charge(&mut self, bytes: u64, now: Duration) {
        if let Some(rate) = self.quota.write_bytes_per_second {
            let nanos = bytes.saturating_mul(1_000_000_000).div_ceil(rate.max(1));
            let cost = Duration::from_nanos(nanos);
            self.paid_at = self.paid_at.max(now).saturating_add(cost);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: Result<(), QuotaExceeded> = Err(QuotaExceeded::StoredBytes(1_000));

    fn gate(stored_bytes: Option<u64>, write_bytes_per_second: Option<u64>) -> Gate {
        let mut gate = Gate::default();
        gate.set_quota(Quota {
            stored_bytes,
            channels: None,
            write_bytes_per_second,
        });
        gate
    }

    fn post(bytes: u64) -> Demand {
        Demand {
            written_bytes: bytes,
            added_bytes: bytes,
            is_refusable: true,
        }
    }

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn writes_count_before_they_are_measured_and_never_twice() {
        let mut gate = gate(Some(1_000), None);
        assert_eq!(gate.admit(post(600), at(0)), Ok(()));
        gate.set_measured(600);
        assert_eq!(gate.admit(post(600), at(1)), Ok(()));
        assert_eq!(gate.admit(post(1), at(2)), FULL);
        let reply = Demand {
            is_refusable: false,
            ..post(5)
        };
        assert_eq!(gate.admit(reply, at(3)), Ok(()));
        gate.set_measured(1_205);
        assert_eq!(gate.admit(post(1), at(4)), FULL);
        gate.set_measured(605);
        assert_eq!(gate.admit(post(1), at(5)), Ok(()));
    }

    #[test]
    fn only_an_edit_that_passes_the_size_limit_counts_as_a_replacement() {
        let mut gate = gate(Some(1_000), None);
        let edit = Demand {
            added_bytes: 0,
            ..post(5)
        };
        assert_eq!(gate.admit(edit, at(0)), Ok(()));
        assert_eq!(gate.admit(post(1_000), at(1)), Ok(()));
        assert_eq!(gate.admit(edit, at(2)), FULL);
        assert_eq!(gate.admit_to_rate(edit, at(3)), Ok(()));
        assert_eq!(gate.replacements(), 1);
    }

    #[test]
    fn a_write_that_stored_nothing_stops_counting() {
        let mut gate = gate(Some(1_000), None);
        assert_eq!(gate.admit(post(1_000), at(0)), Ok(()));
        assert_eq!(gate.admit(post(1), at(2_999)), FULL);
        assert_eq!(gate.admit(post(1), at(3_000)), Ok(()));
    }

    #[test]
    fn writes_that_are_deleted_at_once_do_not_add_up() {
        let mut gate = gate(Some(1_000), None);
        gate.set_measured(200);
        for ms in (0..60_000).step_by(100) {
            assert_eq!(gate.admit(post(10), at(ms)), Ok(()), "at {ms} ms");
        }
    }

    #[test]
    fn nodes_that_report_to_each_other_share_one_rate() {
        let mut gates = [(); 6].map(|()| gate(None, Some(10_000)));
        let (mut unreported, mut total) = ([0; 6], 0);
        for ms in 0..60_000 {
            for (gate, unreported) in gates.iter_mut().zip(&mut unreported) {
                let admitted = 100 * u64::from(gate.admit(post(100), at(ms)).is_ok());
                *unreported += admitted;
                total += admitted;
            }
            if ms % 100 == 99 {
                let all: u64 = unreported.iter().sum();
                for (gate, own) in gates.iter_mut().zip(std::mem::take(&mut unreported)) {
                    gate.charge(all - own, at(ms));
                }
            }
        }
        assert!((590_000..=660_000).contains(&total), "{total}");
    }

    #[test]
    fn a_write_above_the_rate_passes_and_is_paid_for_afterwards() {
        let mut gate = gate(None, Some(100));
        assert_eq!(gate.admit(post(1_000), at(0)), Ok(()));
        let refused = |wait_s| Err(QuotaExceeded::WriteRate { rate: 100, wait_s });
        assert_eq!(gate.admit(post(1), at(500)), refused(9));
        assert_eq!(gate.admit(post(1), at(9_000)), refused(1));
        assert_eq!(gate.admit(post(1), at(9_001)), Ok(()));
    }
}
