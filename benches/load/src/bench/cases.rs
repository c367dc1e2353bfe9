//! The benchmark cases.

use std::time::Duration;

use super::changes::Subject;
use super::workload::Crew;
use super::workload::Workload;

#[derive(Clone, Debug, PartialEq)]
pub struct Case {
    /// An alias of the name. The JSON output identifies a case by it.
    pub letter: char,
    pub name: &'static str,
    pub about: &'static str,
    pub kind: Kind,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    Load(Workload),
    /// Runs all crews except the last, and then all crews together.
    Beside(Workload),
    /// Kills the first channel's leader after the warm-up, `times` times, with new channels each time. All
    /// sockets are on other nodes.
    Kill {
        load: Workload,
        times: u32,
    },
    /// Measures a feature that older clusters lack.
    Changes(Subject, Workload),
}

/// The number of kills in `leader-kill`, which reports a median and a range, and in `chat-node-kill`, which
/// reports tail latency.
const KILLS: u32 = 10;
const KILLS_OF_MANY: u32 = 3;

/// Returns all cases in order.
pub fn all() -> Vec<Case> {
    let load = |letter, name, about, workload| Case {
        letter,
        name,
        about,
        kind: Kind::Load(workload),
    };
    // Crews of their own, so that the latency of each channel is known.
    let quiet = vec![Crew::talkers(1, 1).at_rate(1.0); 20];
    let loud = Crew::talkers(1, 4).with_window(64).publish_only();
    let killed = Workload {
        warm_up: Duration::from_secs(1),
        drain_max: Duration::from_secs(20),
        ..Workload::new(Crew::talkers(1, 10).at_rate(1_000.0)).measured(3)
    };
    let everyday = Workload::new(Crew::talkers(20, 50).at_rate(5.0));
    let pipelined = Workload::new(loud.clone()).measured(5);
    // From 20,000 messages per second on, the warm-up fills the channel's window of keys.
    let keyed = Workload {
        warm_up: Duration::from_secs(5),
        ..Workload::new(loud.clone().keyed())
    };
    let changes = |letter, name, about, subject| Case {
        letter,
        name,
        about,
        kind: Kind::Changes(subject, pipelined.clone()),
    };
    vec![
        load(
            'a',
            "single-sender",
            "one channel, one closed-loop sender",
            Workload::new(Crew::talkers(1, 1)),
        ),
        load(
            'b',
            "many-senders",
            "one channel, 64 closed-loop senders, all receive",
            Workload::new(Crew::talkers(1, 64)),
        ),
        load(
            'c',
            "chat",
            "20 channels of 50 users, 5 messages/s each",
            everyday.clone().measured(30),
        ),
        load(
            'd',
            "large-channel",
            "one channel, 1,000 receivers, 10 messages/s",
            Workload::new(Crew::talkers(1, 1_000).sending(10).at_rate(10.0)).measured(15),
        ),
        load(
            'e',
            "many-channels",
            "100 channels, one closed-loop sender each",
            Workload::new(Crew::talkers(100, 1)),
        ),
        load(
            'f',
            "pipelined-writes",
            "one channel, 4 publish-only senders, 64 in flight each",
            Workload::new(loud.clone()),
        ),
        load(
            'g',
            "pipelined-channels",
            "100 channels, one publish-only sender with 8 in flight each",
            Workload::new(Crew::talkers(100, 1).with_window(8).publish_only()),
        ),
        load(
            'h',
            "busy-channel",
            "one channel, 64 receivers, 4 of them send 200 messages/s",
            Workload::new(Crew::talkers(1, 64).sending(4).at_rate(200.0)),
        ),
        Case {
            letter: 'i',
            name: "noisy-neighbor",
            about: "20 quiet channels, 1 message/s each, alone and beside pipelined-writes",
            kind: Kind::Beside(Workload {
                crews: [quiet, vec![loud]].concat(),
                ..Workload::new(Crew::talkers(1, 1)).measured(30)
            }),
        },
        load(
            'j',
            "small-channel",
            "one channel, 6 receivers, one of them sends 500 messages/s",
            Workload::new(Crew::talkers(1, 6).sending(1).at_rate(500.0)),
        ),
        Case {
            letter: 'k',
            name: "leader-kill",
            about: "the leader killed ten times under 1,000 messages/s",
            kind: Kind::Kill {
                load: killed,
                times: KILLS,
            },
        },
        load(
            'l',
            "saturated-fanout",
            "one channel, 1,000 receivers, one sender with 64 in flight",
            Workload::new(Crew::talkers(1, 1_000).sending(1).with_window(64)),
        ),
        Case {
            letter: 'm',
            name: "chat-node-kill",
            about: "chat, while a node that leads some channels is killed three times",
            kind: Kind::Kill {
                load: Workload {
                    drain_max: Duration::from_secs(20),
                    ..everyday
                },
                times: KILLS_OF_MANY,
            },
        },
        changes(
            'n',
            "changes",
            "posts, edits, reactions and appends, each as in pipelined-writes",
            Subject::Writes,
        ),
        changes(
            'o',
            "edited-page",
            "a page of 100 edited messages, and one of unedited messages",
            Subject::EditedPage,
        ),
        changes(
            'p',
            "finished-stream",
            "a message of 10,000 appends, and a post of the same size",
            Subject::FinishedStream,
        ),
        changes(
            'q',
            "search",
            "searches of 16 MiB of text, and posts alone and beside them",
            Subject::Search,
        ),
        load(
            'r',
            "keyed-writes",
            "pipelined-writes with a nonce on each message, as the client libraries send them",
            keyed,
        ),
    ]
}

/// Returns the cases with these letters, in order. If `letters` is empty, returns all that the cluster can run.
pub fn named(letters: &[char], own_cluster: bool) -> Vec<Case> {
    let wanted = |case: &Case| match letters {
        [] => own_cluster || !case.kills(),
        letters => letters.contains(&case.letter),
    };
    all().into_iter().filter(wanted).collect()
}

/// Parses a case's name or letter, and returns the letter.
pub fn parse(text: &str) -> Result<char, String> {
    let cases = all();
    let is_named = |case: &&Case| case.name == text || text.chars().eq([case.letter]);
    let letter = cases.iter().find(is_named).map(|case| case.letter);
    letter.ok_or_else(|| {
        let names: Vec<_> = cases.iter().map(|case| case.name).collect();
        format!("expected one of {}", names.join(", "))
    })
}

impl Case {
    pub fn loads(&mut self) -> &mut Workload {
        match &mut self.kind {
            Kind::Load(load)
            | Kind::Beside(load)
            | Kind::Kill { load, .. }
            | Kind::Changes(_, load) => load,
        }
    }

    /// Returns whether the case kills nodes, which only a temporary cluster allows.
    pub fn kills(&self) -> bool {
        matches!(self.kind, Kind::Kill { .. })
    }

    /// Estimates the duration of one round.
    pub fn estimate(&self) -> Duration {
        /// The time that a killed node needs to restart and reconnect.
        const RESTART: Duration = Duration::from_secs(3);
        match &self.kind {
            Kind::Load(load) => load.estimate(),
            Kind::Beside(load) => load.estimate() * 2,
            Kind::Kill { load, times } => (load.estimate() + RESTART) * *times,
            Kind::Changes(subject, load) => load.estimate() * subject.phases(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cases_are_found_by_letter() {
        let letters = |cases: &[Case]| cases.iter().map(|case| case.letter).collect::<String>();
        assert_eq!(letters(&all()), "abcdefghijklmnopqr");
        assert_eq!(letters(&named(&[], false)), "abcdefghijlnopqr");
        assert_eq!(letters(&named(&['f', 'a', 'z'], true)), "af");
    }

    #[test]
    fn names_and_letters_are_parsed_and_listed_in_the_help() {
        let mut command =
            <crate::bench::Options as clap::Args>::augment_args(clap::Command::new("bench"));
        let help = command.render_long_help().to_string();
        for Case { letter, name, .. } in all() {
            assert_eq!(parse(name), Ok(letter));
            assert_eq!(parse(&letter.to_string()), Ok(letter));
            assert!(help.contains(&format!("{name} ({letter})")), "{help}");
        }
        for unknown in ["", "z", "ab", "single"] {
            assert!(parse(unknown).unwrap_err().contains("single-sender"));
        }
    }

    #[test]
    fn cases_are_possible() {
        for mut case in all() {
            for crew in &case.loads().crews {
                assert!(crew.senders > 0 && crew.senders <= crew.users);
                // In a stamp each has a number of 16 bits.
                assert!(u16::try_from(crew.channels.max(crew.users)).is_ok());
            }
        }
    }
}
