//! Tasks and threads that a node cannot do without.
//!
//! One that panics is simply gone: a task that waits for its work waits for ever, while the process looks alive and
//! the other nodes count on it. So the panic ends the process, as a failed disk does, and the node's supervisor
//! starts it again. A task that serves a single request is none of these: its panic costs that request.
//!
//! Each has a name where it is started, as a literal. The tests read those names in the source and plant a panic in
//! every one of them.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;

use crate::edge;

/// Runs `work`; its panic ends the process.
pub fn run<T>(name: &'static str, work: impl FnOnce() -> T) -> T {
    let worked = catch_unwind(AssertUnwindSafe(|| {
        #[cfg(feature = "planted-bugs")]
        crate::planted::panic_in(name);
        work()
    }));
    worked.unwrap_or_else(|panic| {
        end(name, "panicked");
        resume_unwind(panic)
    })
}

/// Runs a task; its panic ends the process.
pub async fn task<T>(name: &'static str, task: impl Future<Output = T>) -> T {
    let mut task = pin!(task);
    std::future::poll_fn(|context| run(name, || task.as_mut().poll(context))).await
}

/// Runs a task that works as long as its node. Its end ends the process, too, unless it `may_end` by then.
pub async fn lifelong(
    name: &'static str,
    task: impl Future<Output = ()>,
    may_end: impl FnOnce() -> bool,
) {
    self::task(name, task).await;
    if !may_end() {
        end(name, "has ended");
    }
}

fn end(name: &str, how: &str) {
    let reason = format!("{name}, which this node cannot do without, {how}");
    tracing::error!(reason, "the process ends");
    edge::end_process(&reason);
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;
    use crate::options::EXIT_CODE_FATAL;

    /// Names what a process that was started by the test below is to do.
    const CASE: &str = "ACCORD_TEST_VITAL";
    const NAME: &str = "work";

    #[test]
    fn a_panic_and_an_end_before_its_time_end_the_process() {
        if let Ok(case) = std::env::var(CASE) {
            return do_it(&case);
        }
        for (case, expected) in [
            ("panic in a thread", EXIT_CODE_FATAL),
            ("panic in a task", EXIT_CODE_FATAL),
            ("end", EXIT_CODE_FATAL),
            ("end when it may", 0),
        ] {
            let mut again = Command::new(std::env::current_exe().unwrap());
            let this = "vital::tests::a_panic_and_an_end_before_its_time_end_the_process";
            again.args(["--exact", this]).env(CASE, case);
            let status = again.stdout(Stdio::null()).stderr(Stdio::null()).status();
            assert_eq!(status.unwrap().code(), Some(expected), "{case}");
        }
    }

    fn do_it(case: &str) {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let runtime = runtime.unwrap();
        match case {
            "panic in a thread" => run(NAME, || panic!("planted")),
            "panic in a task" => {
                let panics = async {
                    tokio::task::yield_now().await;
                    panic!("planted");
                };
                runtime.block_on(task(NAME, panics));
            }
            "end" => runtime.block_on(lifelong(NAME, async {}, || false)),
            _ => runtime.block_on(lifelong(NAME, async {}, || true)),
        }
    }
}
