//! The usage of a server, and the refusals of its quota.

/// The approximate content of a server. Each channel counts once, whatever its number of replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerUsage {
    pub stored_bytes: u64,
    pub channels: u64,
    pub messages: u64,
}

/// The limit of a server's quota that has refused a write, with its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuotaExceeded {
    #[error("this server has reached its quota of {0} stored bytes")]
    StoredBytes(u64),
    #[error("this server has reached its quota of {0} channels")]
    Channels(u64),
    /// `wait_s` is the time until the rate admits a write again, rounded up.
    #[error("this server may write {rate} bytes a second, and must wait {wait_s} s")]
    WriteRate { rate: u64, wait_s: u16 },
}
