//! Starts and commands the processes that run a group of users.
//!
//! A group has processes of its own, so that its users never queue behind another group's in the generator.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use serde::Serialize;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout};

use super::Error;
use super::crowd::{Command, Setup};
use super::tally::{Summary, Tally};
use crate::channels::usage::cpu_time;

/// A user can have a socket and two HTTP connections, and a process may be limited to 20,000 open files.
const USERS_PER_PROCESS_MAX: usize = 5_000;

/// Dropping a group ends its processes.
#[derive(Debug)]
pub struct Group(Vec<Process>);

#[derive(Debug)]
struct Process {
    child: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

impl Group {
    /// Starts users who are offline. `generator` is the program `accord-load`.
    pub async fn start(generator: &Path, setup: Setup) -> Result<Self, Error> {
        let mut processes = Vec::new();
        for people in setup.people.chunks(USERS_PER_PROCESS_MAX) {
            let part = Setup {
                site: setup.site.clone(),
                people: people.to_vec(),
                // Nonces must differ between processes.
                seed: setup.seed ^ (u64::from(people[0].number) << 32),
                ..setup
            };
            let mut process = Process::start(generator)?;
            process.send(&part).await?;
            processes.push(process);
        }
        Ok(Self(processes))
    }

    /// Performs a command in all processes, and returns what the users have seen since the previous one.
    pub async fn perform(&mut self, command: Command) -> Result<Summary, Error> {
        for process in &mut self.0 {
            process.send(&command).await?;
        }
        let mut sum = Tally::default();
        for process in &mut self.0 {
            let line = process.output.next_line().await?;
            sum.add(serde_json::from_str(
                &line.ok_or("a process of users has ended")?,
            )?);
        }
        Ok(sum.summarize())
    }

    pub fn cpu_time(&self) -> Result<Duration, Error> {
        let pids = self.0.iter().filter_map(|process| process.child.id());
        Ok(pids.map(cpu_time).sum::<Result<_, _>>()?)
    }
}

impl Process {
    fn start(generator: &Path) -> Result<Self, Error> {
        let mut command = tokio::process::Command::new(generator);
        command
            .arg("crowd")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn()?;
        let pipes = child.stdin.take().zip(child.stdout.take());
        let (input, output) = pipes.expect("both pipes were requested");
        Ok(Self {
            child,
            input,
            output: BufReader::new(output).lines(),
        })
    }

    async fn send(&mut self, value: &impl Serialize) -> Result<(), Error> {
        let line = serde_json::to_string(value)? + "\n";
        Ok(self.input.write_all(line.as_bytes()).await?)
    }
}
