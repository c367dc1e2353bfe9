//! The rates of posts, edits, reactions and appends, each in a new channel with the same sockets and window.

use std::io;
use std::time::Instant;

use super::Target;
use super::pipeline;
use super::pipeline::Pipeline;
use super::text;
use crate::bench::BenchError;
use crate::bench::cluster::Cluster;
use crate::bench::figures::Values;
use crate::bench::workload::Workload;

/// The number of messages that each socket edits, or reacts to, in turn.
const TARGETS: u64 = 5_000;
/// The size limit of a streamed message.
const STREAM_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy)]
enum Write {
    Post,
    Edit,
    Reaction,
    Append,
}

pub async fn rates(load: &Workload, cluster: &Cluster) -> Result<Values, BenchError> {
    let mut values = Values::default();
    let posts = rate(Write::Post, load, cluster).await?;
    values.put("posts_per_s", posts);
    for (write, name, ratio) in [
        (Write::Edit, "edits_per_s", "edits_ratio"),
        (Write::Reaction, "reactions_per_s", "reactions_ratio"),
        (Write::Append, "appends_per_s", "appends_ratio"),
    ] {
        let rate = rate(write, load, cluster).await?;
        values.put(name, rate);
        values.put(ratio, (posts > 0.0).then(|| rate / posts));
    }
    Ok(values)
}

/// Returns the acknowledgements per second of all sockets.
async fn rate(write: Write, load: &Workload, cluster: &Cluster) -> Result<f64, BenchError> {
    let channel = Target::create(cluster).await?;
    let (senders, bytes) = (load.crews[0].senders, load.body_bytes);
    let targets = match write {
        Write::Edit | Write::Reaction => TARGETS,
        Write::Post | Write::Append => 0,
    };
    let mut all_seqs = Vec::new();
    for user in 0..senders {
        let post = move |socket: &mut Pipeline| {
            socket.post((0..targets).map(|number| text(number, bytes)))
        };
        all_seqs.push(channel.with_socket(user, load, post).await?);
    }
    let start = Instant::now() + load.warm_up;
    let end = start + load.measured;
    let mut sockets = Vec::new();
    for (user, seqs) in all_seqs.into_iter().enumerate() {
        let work = move |socket: &mut Pipeline| {
            let mut acks = 0_u64;
            let count = |_: &[u8]| acks += u64::from((start..end).contains(&Instant::now()));
            write.until(end, socket, &seqs, bytes, count)?;
            Ok(acks)
        };
        sockets.push(channel.with_socket(user, load, work));
    }
    let mut acks = 0;
    for socket in sockets {
        acks += socket.await?;
    }
    Ok(acks as f64 / load.measured.as_secs_f64())
}

impl Write {
    fn until(
        self,
        end: Instant,
        socket: &mut Pipeline,
        seqs: &[u64],
        bytes: usize,
        mut on_ack: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        let is_running = |_: &String| Instant::now() < end;
        let turns = (TARGETS..).zip(seqs.iter().copied().cycle());
        match self {
            Write::Post => {
                let posts = (0..).map(|number| pipeline::send(&text(number, bytes)));
                socket.run(posts.take_while(is_running), on_ack)
            }
            Write::Edit => {
                let edits = turns.map(|(number, seq)| pipeline::edit(seq, &text(number, bytes)));
                socket.run(edits.take_while(is_running), on_ack)
            }
            // One pass adds the reactions and the next removes them, so every write changes a message.
            Write::Reaction => {
                let toggles =
                    turns.map(|(number, seq)| pipeline::react(seq, number / TARGETS % 2 == 1));
                socket.run(toggles.take_while(is_running), on_ack)
            }
            Write::Append => {
                let count = STREAM_BYTES_MAX / bytes;
                while Instant::now() < end {
                    let seq = socket.open_stream()?;
                    let appends = (0..count).map(|index| {
                        pipeline::append(seq, index, &text(index as u64, bytes), index + 1 == count)
                    });
                    socket.run(appends.take_while(is_running), &mut on_ack)?;
                }
                Ok(())
            }
        }
    }
}
