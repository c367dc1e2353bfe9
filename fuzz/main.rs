//! The fuzzer of `make fuzz`. `ACCORD_FUZZ_TARGET` selects the target: the name of a folder in `fuzz/corpus`.
#![no_main]

use std::sync::LazyLock;

use accord::fuzzing as node;
use accord_raft::fuzzing as raft;
use accord_storage::fuzzing as storage;

static TARGET: LazyLock<fn(&[u8])> =
    LazyLock::new(
        || match &*std::env::var("ACCORD_FUZZ_TARGET").unwrap_or_default() {
            "agent_answer" => node::agent_answer,
            "api_query" => node::api_query,
            "cluster_toml" => node::cluster_toml,
            "journal_file" => storage::journal_file,
            "machine_batch" => raft::machine_batch,
            "peer_body" => raft::peer_body,
            "peer_frame" => raft::peer_frame,
            "peer_hello" => raft::peer_hello,
            "snapshot_chunk" => storage::snapshot_chunk,
            "socket_frame" => node::socket_frame,
            "stored_key" => storage::stored_key,
            "stored_record" => storage::stored_record,
            "token" => node::token,
            other => panic!("there is no fuzz target {other:?}"),
        },
    );

/// Catches a parser that trusts a length in its input. libFuzzer's own limit works only with a sanitizer.
const HEAP_BYTES_MAX: u64 = 256 << 20;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let used = allocation_counter::measure(|| TARGET(bytes)).bytes_max;
    assert!(used <= HEAP_BYTES_MAX, "the target allocated {used} bytes");
});
