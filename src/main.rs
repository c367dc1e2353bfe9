//! The `accord` program. Everything but the allocator is in the library.

use std::process::ExitCode;

/// RocksDB uses this allocator too. It returns memory to the system within seconds of a burst: after
/// 12,000 channels were written to and woken, a node kept 123 MiB with it and 294 MiB with glibc's.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    accord::cli::run()
}
