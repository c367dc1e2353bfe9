//! One short episode of the operator workload.

use std::sync::PoisonError;
use std::time::Duration;

use accord_jepsen::operator::{self, Procedure, Settings};
use accord_jepsen::run::Verdict;

use super::{TURN, binary};

#[test]
fn an_operator_prunes_restores_and_recovers_with_mistakes() {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let settings = Settings {
        seed: 1,
        time: Duration::ZERO,
        procedures: vec![
            Procedure::PruneDamaged,
            Procedure::RestoreAgain,
            Procedure::Recover,
        ],
        binary: binary(),
        out: std::env::temp_dir().join("accord-faults"),
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let verdict = runtime.block_on(operator::run(&settings, &|line| eprintln!("{line}")));
    assert_eq!(verdict.unwrap(), Verdict::Passed);
}
