//! A TCP proxy in front of each node, where there is no root. The node advertises the proxy's address, and listens
//! on another one. All nodes dial the advertised address, so the proxy finds the dialling node in /proc.
//!
//! A proxy sees a stream, not packets, so its faults look as TCP makes them look: what a cut link swallows arrives
//! once the link is whole again, unless the connection was reset; a lost chunk is late by a retransmission. Bytes
//! from `i` to `j` meet the rule of that link whichever node dialled.
//!
//! On a link of limited bandwidth a proxy reads no faster than the link sends, and its sockets buffer
//! little. So queues build at the sender, as on a real path.
//!
//! Invariants: no byte is lost, added or reordered within a connection; what a proxy holds back is
//! bounded, and beyond that its sender waits.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

use crate::cluster::NodePlace;
use crate::cluster::ports::free_address;
use crate::cluster::process::ProcessId;
use crate::rng::Rng;

use super::rules::{Fate, Link, Rule, Rules};
use super::timer::Timer;
use super::{WorldError, proc};

/// Bytes read at once.
const CHUNK_BYTES: usize = 16 * 1024;
/// Chunks and bytes in flight in one direction of one connection. The bytes act as TCP's window.
const CHUNKS_MAX: usize = 4096;
const WINDOW_BYTES: usize = 1 << 20;
/// Ethernet's segment size. With loopback's 64 KiB, Linux gives a sender megabytes of buffer at once.
const SEGMENT_BYTES: u32 = 1448;
const RECEIVE_BUFFER_BYTES: u32 = 32 * 1024;
/// A limited link is read in chunks of 5 ms, so that its connections share it fairly.
const CHUNKS_PER_S: u64 = 200;
/// How far reading may run ahead of a limited link: a router's queue.
const QUEUE_MAX: Duration = Duration::from_millis(20);
const LISTEN_BACKLOG: u32 = 128;
/// How late a lost chunk is: about what Linux waits before it sends again.
const RETRANSMISSION: Duration = Duration::from_millis(220);
/// A node's own peer port may be taken over from a process that ended: its dialler tries again, so
/// we need not.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// /proc may omit a socket while others open and close.
const LOOKUPS_MAX: usize = 3;

/// The proxies of one world; dropping them ends their connections.
#[derive(Debug)]
pub struct Proxies {
    shared: Arc<Shared>,
    /// By the node behind the proxy.
    tasks: Mutex<BTreeMap<u64, JoinSet<()>>>,
}

#[derive(Debug)]
struct Shared {
    rules: Arc<Rules>,
    processes: Vec<(u64, ProcessId)>,
    seed: u64,
}

impl Proxies {
    /// Starts one for each node, and says where the nodes run.
    pub fn start(
        nodes: u64,
        rules: &Arc<Rules>,
        seed: u64,
    ) -> Result<(Self, Vec<NodePlace>), WorldError> {
        let proxies = Self {
            shared: Arc::new(Shared {
                rules: Arc::clone(rules),
                processes: (1..=nodes).map(|id| (id, ProcessId::default())).collect(),
                seed,
            }),
            tasks: Mutex::default(),
        };
        let mut places = Vec::new();
        for (node, process_id) in &proxies.shared.processes {
            let (peer, peer_listen) = proxies.open(*node)?;
            places.push(NodePlace {
                peer: Some(peer),
                peer_listen: Some(peer_listen),
                process_id: process_id.clone(),
                ..NodePlace::default()
            });
        }
        Ok((proxies, places))
    }

    /// Starts a proxy for this node, and closes its previous one. Returns the proxy's address, and the address on
    /// which the node has to listen.
    pub fn open(&self, node: u64) -> Result<(SocketAddr, SocketAddr), WorldError> {
        let (front, target) = (free_address()?, free_address()?);
        let listener = listen(front).map_err(|source| WorldError::Io {
            what: format!("listening for the proxy of node {node}"),
            source,
        })?;
        let mut task = JoinSet::new();
        task.spawn(serve(listener, node, target, Arc::clone(&self.shared)));
        let mut tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        tasks.insert(node, task);
        Ok((front, target))
    }
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = small_socket()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(LISTEN_BACKLOG)
}

/// Both options must be set before the handshake, and a link may be limited at any time after it.
fn small_socket() -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
    SockRef::from(&socket).set_tcp_mss(SEGMENT_BYTES)?;
    Ok(socket)
}

/// Accepts until it is dropped; its connections end with it.
async fn serve(listener: TcpListener, to: u64, target: SocketAddr, shared: Arc<Shared>) {
    let mut connections = 0_u64;
    let mut carried = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let Ok((near, _)) = accepted else { continue };
                connections += 1;
                let (number, shared) = (connections, Arc::clone(&shared));
                carried.spawn(async move {
                    let Some(from) = dialler(&near, &shared).await else { return };
                    let rng = Rng::new(shared.seed ^ (from << 40) ^ (to << 32) ^ number);
                    // The nodes see a broken connection; nobody else needs to know why.
                    let _ = carry(near, (from, to), target, Arc::clone(&shared.rules), rng).await;
                });
            }
            Some(_) = carried.join_next() => {}
        }
    }
}

/// The node that opened this connection. None if it has closed the connection since, or has ended.
async fn dialler(near: &TcpStream, shared: &Arc<Shared>) -> Option<u64> {
    let (from, to) = (near.peer_addr().ok()?, near.local_addr().ok()?);
    let shared = Arc::clone(shared);
    let lookup = move || {
        let inode = (0..LOOKUPS_MAX).find_map(|_| proc::socket_inode(from, to))?;
        let mut processes = shared.processes.iter();
        let owner = processes.find(|(_, process)| proc::has_socket(process.get(), inode));
        owner.map(|(node, _)| *node)
    };
    tokio::task::spawn_blocking(lookup).await.ok()?
}

/// Carries one connection until one side ends it or a rule resets it.
async fn carry(
    near: TcpStream,
    link: Link,
    target: SocketAddr,
    rules: Arc<Rules>,
    mut rng: Rng,
) -> io::Result<()> {
    let back = (link.1, link.0);
    if rules.of(link).reset || rules.of(back).reset {
        rules.count(link, Fate::Cut);
        return Ok(());
    }
    // A handshake takes both directions.
    pass(&rules, link, &mut rng).await?;
    pass(&rules, back, &mut rng).await?;
    let far = tokio::time::timeout(CONNECT_MAX, small_socket()?.connect(target)).await??;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let (near_read, near_write) = near.into_split();
    let (far_read, far_write) = far.into_split();
    let seeds = (rng.next_u64(), rng.next_u64());
    tokio::select! {
        ended = pump(near_read, far_write, link, &rules, Rng::new(seeds.0)) => ended,
        ended = pump(far_read, near_write, back, &rules, Rng::new(seeds.1)) => ended,
        () = until_reset(&rules, link, back) => {
            rules.count(link, Fate::Cut);
            Ok(())
        }
    }
}

/// One direction. Reading and writing are apart, so that a late chunk does not hold up the reading
/// of the next: delay is not a lower rate.
async fn pump(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    link: Link,
    rules: &Rules,
    mut rng: Rng,
) -> io::Result<()> {
    let (sender, mut receiver) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);
    let window = &Semaphore::new(WINDOW_BYTES);
    let reading = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut timer = Timer::new()?;
        loop {
            from.readable().await?;
            let length = from
                .read(&mut buffer[..chunk_bytes(rules.of(link))])
                .await?;
            if length == 0 {
                // The writer writes what is still held back, then ends.
                return io::Result::Ok(());
            }
            let room = window.acquire_many(length as u32).await;
            room.expect("the window is never closed").forget();
            let sent = rules.transmit(link, length, Instant::now());
            let due = sent + lateness(rules, link, &mut rng);
            if sender.send((due, buffer[..length].to_vec())).await.is_err() {
                return Ok(());
            }
            timer.until(sent - QUEUE_MAX).await?;
        }
    };
    let writing = async move {
        let mut timer = Timer::new()?;
        while let Some((due, chunk)) = receiver.recv().await {
            timer.until(due).await?;
            until_whole(rules, link).await;
            to.write_all(&chunk).await?;
            window.add_permits(chunk.len());
        }
        Ok(())
    };
    tokio::try_join!(reading, writing).map(|_| ())
}

fn chunk_bytes(rule: Rule) -> usize {
    let bytes = rule
        .bytes_per_s
        .map_or(u64::MAX, |rate| rate / CHUNKS_PER_S);
    bytes.clamp(u64::from(SEGMENT_BYTES), CHUNK_BYTES as u64) as usize
}

/// Judges one chunk, and says how late it is. A cut is not a matter of time: see `until_whole`.
fn lateness(rules: &Rules, link: Link, rng: &mut Rng) -> Duration {
    let fate = rules.of(link).fate(rng);
    rules.count(link, fate);
    match fate {
        Fate::Passes | Fate::Cut => Duration::ZERO,
        Fate::Lost => RETRANSMISSION,
        Fate::Late(late) => late,
    }
}

async fn pass(rules: &Rules, link: Link, rng: &mut Rng) -> io::Result<()> {
    let due = Instant::now() + lateness(rules, link, rng);
    Timer::new()?.until(due).await?;
    until_whole(rules, link).await;
    Ok(())
}

async fn until_whole(rules: &Rules, link: Link) {
    until_rule(rules, link, |rule| !rule.cut).await;
}

async fn until_reset(rules: &Rules, link: Link, back: Link) {
    tokio::select! {
        () = until_rule(rules, link, |rule| rule.reset) => {}
        () = until_rule(rules, back, |rule| rule.reset) => {}
    }
}

async fn until_rule(rules: &Rules, link: Link, wanted: impl Fn(Rule) -> bool) {
    let mut changes = rules.changes();
    while !wanted(rules.of(link)) {
        if changes.changed().await.is_err() {
            // The rules are gone, and with them the world.
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wait::wait_until;
    use crate::world::LinkProfile;

    const LONG: Duration = Duration::from_secs(10);

    /// The proxy of node 2, with an echo behind it. The test's own process is node 1.
    async fn echoing() -> (Proxies, Arc<Rules>, SocketAddr) {
        let rules = Arc::new(Rules::new(2));
        let (proxies, places) = Proxies::start(2, &rules, 1).unwrap();
        places[0].process_id.set(std::process::id());
        let echo = TcpListener::bind(places[1].peer_listen.unwrap())
            .await
            .unwrap();
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = echo.accept().await.unwrap();
                tokio::spawn(async move {
                    let (mut read, mut write) = stream.split();
                    let _ = tokio::io::copy(&mut read, &mut write).await;
                });
            }
        });
        (proxies, rules, places[1].peer.unwrap())
    }

    async fn exchange(stream: &mut TcpStream, text: &[u8]) -> Vec<u8> {
        stream.write_all(text).await.unwrap();
        let mut back = vec![0; text.len()];
        tokio::time::timeout(LONG, stream.read_exact(&mut back))
            .await
            .unwrap()
            .unwrap();
        back
    }

    #[tokio::test]
    async fn what_goes_in_comes_out_late_lost_or_not() {
        let (_proxies, rules, seen) = echoing().await;
        let mut stream = TcpStream::connect(seen).await.unwrap();
        assert_eq!(exchange(&mut stream, b"plain").await, b"plain");
        let bad = Rule {
            loss_percent: 50,
            delay: Duration::from_millis(5),
            jitter: Duration::from_millis(20),
            ..Rule::default()
        };
        rules.add(vec![((1, 2), bad), ((2, 1), bad)]);
        let long: Vec<u8> = (0..100_000u32).map(|number| number as u8).collect();
        assert_eq!(exchange(&mut stream, &long).await, long);
        let counts = rules.counts(&rules.links());
        assert!(counts.late + counts.lost > 0, "{counts:?}");
    }

    #[tokio::test]
    async fn a_cut_holds_back_and_its_end_lets_go() {
        let (_proxies, rules, seen) = echoing().await;
        let mut stream = TcpStream::connect(seen).await.unwrap();
        exchange(&mut stream, b"up").await;
        let cut = rules.add(vec![((1, 2), Rule::CUT)]);
        stream.write_all(b"held").await.unwrap();
        wait_until("the cut to be seen", LONG, || async {
            match rules.counts(&[(1, 2)]).cut {
                0 => Err("nothing was cut".to_owned()),
                _ => Ok(()),
            }
        })
        .await
        .unwrap();
        let mut byte = [0; 4];
        let early = tokio::time::timeout(Duration::from_millis(50), stream.read(&mut byte)).await;
        assert!(early.is_err(), "a cut link let something through");
        rules.remove(cut);
        tokio::time::timeout(LONG, stream.read_exact(&mut byte))
            .await
            .unwrap()
            .unwrap();
        assert_eq!(&byte, b"held");
    }

    #[tokio::test]
    async fn a_reset_ends_connections_and_refuses_new_ones() {
        let (_proxies, rules, seen) = echoing().await;
        let mut stream = TcpStream::connect(seen).await.unwrap();
        exchange(&mut stream, b"up").await;
        let reset = Rule {
            reset: true,
            ..Rule::default()
        };
        let id = rules.add(vec![((2, 1), reset)]);
        assert_eq!(ended(&mut stream).await, 0);
        let mut refused = TcpStream::connect(seen).await.unwrap();
        assert_eq!(ended(&mut refused).await, 0);
        rules.remove(id);
        let mut stream = TcpStream::connect(seen).await.unwrap();
        assert_eq!(exchange(&mut stream, b"again").await, b"again");
    }

    #[tokio::test]
    async fn a_limited_link_paces_its_bytes_and_blocks_the_sender() {
        let (_proxies, rules, seen) = echoing().await;
        let profile = LinkProfile::round_trip_ms(100).mbit_per_s(2);
        rules.set_profile((1, 2), profile);
        let mut stream = TcpStream::connect(seen).await.unwrap();
        let began = Instant::now();
        exchange(&mut stream, &vec![7; 50_000]).await;
        assert!(began.elapsed() >= Duration::from_millis(200 + 50));
        assert_eq!(rules.counts(&[(1, 2)]).bytes, 50_000);

        let (much, began) = (vec![7; 16 << 20], Instant::now());
        let sending = tokio::time::timeout(Duration::from_millis(300), stream.write_all(&much));
        assert!(sending.await.is_err(), "the proxy took everything");
        let read = rules.counts(&[(1, 2)]).bytes - 50_000;
        let allowed = (began.elapsed() + QUEUE_MAX * 2).as_secs_f64() * 250_000.0;
        assert!(read as f64 <= allowed, "{read} bytes were read");
    }

    /// Zero once the other side has ended the connection, in whatever way.
    async fn ended(stream: &mut TcpStream) -> usize {
        let mut byte = [0; 1];
        tokio::time::timeout(LONG, stream.read(&mut byte))
            .await
            .unwrap()
            .unwrap_or(0)
    }
}
