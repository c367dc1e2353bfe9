//! Reports progress on standard error: one redrawn line on a terminal, and periodic lines otherwise.

use std::io;
use std::io::Write as _;
use std::time::Duration;
use std::time::Instant;

use super::output::CLEAR_LINE;
use super::output::can_redraw;
use super::output::note;

const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(5);

pub struct Progress {
    verb: &'static str,
    noun: &'static str,
    total: u64,
    began: Instant,
    shown: Instant,
    redraws: bool,
}

impl Progress {
    pub fn new(verb: &'static str, total: u64) -> Progress {
        Progress::of(verb, total, "messages")
    }

    pub fn of(verb: &'static str, total: u64, noun: &'static str) -> Progress {
        let now = Instant::now();
        Progress {
            verb,
            noun,
            total,
            began: now,
            shown: now,
            redraws: can_redraw(),
        }
    }

    pub fn update(&mut self, done: u64) {
        let interval = if self.redraws {
            REDRAW_INTERVAL
        } else {
            LOG_INTERVAL
        };
        if done == 0 || self.shown.elapsed() < interval {
            return;
        }
        self.shown = Instant::now();
        let rate = done as f64 / self.began.elapsed().as_secs_f64();
        let left_s = (self.total.saturating_sub(done) as f64 / rate).ceil();
        let left = humantime::format_duration(Duration::from_secs(left_s as u64));
        let line = format!(
            "{} {done} of {} {}, {rate:.0}/s, {left} left",
            self.verb, self.total, self.noun
        );
        match self.redraws {
            true => redraw(&line),
            false => note(&line),
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.redraws {
            redraw("");
        }
    }
}

/// A description of the current state. Without a terminal, each change is printed as its own line.
pub struct StatusLine {
    shown: String,
    redraws: bool,
}

impl StatusLine {
    pub fn new() -> StatusLine {
        StatusLine {
            shown: String::new(),
            redraws: can_redraw(),
        }
    }

    /// Shows `state`, which must be printable, and the time left.
    pub fn show(&mut self, state: String, left: Option<Duration>) {
        let line = match left.map(humantime::format_duration) {
            Some(left) => format!("{state}, about {left} left"),
            None => state.clone(),
        };
        if self.redraws {
            redraw(&line);
        } else if state != self.shown {
            note(&line);
        }
        self.shown = state;
    }

    /// Makes room for a result on standard output.
    pub fn clear(self) {
        if self.redraws && !self.shown.is_empty() {
            redraw("");
        }
    }
}

fn redraw(line: &str) {
    // A closed terminal must not stop the command.
    let _ = write!(io::stderr(), "{CLEAR_LINE}{line}");
}
