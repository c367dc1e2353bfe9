//! The inbox benchmark at a tiny size: every read is correct, and opens no group. No time is checked.

use std::time::Duration;

use accord_jepsen::binary_under_test;
use accord_jepsen::run::Verdict;
use accord_load::inbox::{self, Settings};

#[tokio::test(flavor = "multi_thread")]
async fn all_reads_are_correct_and_wake_no_channel() {
    let Some(binary) = binary_under_test() else {
        return;
    };
    let settings = Settings {
        channels: 6,
        search_channels: 3,
        messages: 5,
        period: Duration::ZERO,
        binary,
    };
    let verdict = Box::pin(inbox::run(&settings, &|line| eprintln!("{line}"))).await;
    assert_eq!(verdict.map_err(|it| it.to_string()), Ok(Verdict::Passed));
}
