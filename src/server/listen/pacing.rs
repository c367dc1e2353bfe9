//! Decides when a TLS handshake starts.
//!
//! A crowd can arrive faster than the node admits it. In order of arrival, each handshake would then start when its
//! client has given up, and nobody would connect. So a handshake that has waited long lets newer ones pass.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use accord_raft::Pool;
use accord_raft::Share;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The wait after which a handshake is late. The JavaScript client allows 5 s for the handshake and the upgrade.
const LATE_AFTER: Duration = Duration::from_secs(3);

pub struct Pacing {
    turns: Arc<Pool>,
    /// Limits the late handshakes in the pool's queue. They can still fill a pool that nobody else wants.
    late: Semaphore,
}

impl Pacing {
    pub fn new(turns: &Arc<Pool>) -> Pacing {
        Pacing {
            turns: Arc::clone(turns),
            late: Semaphore::new(turns.usage().capacity),
        }
    }

    /// Waits for a turn. Fails if the handshake is late and its client has closed the connection.
    pub async fn wait(&self, tcp: &TcpStream, share: Share) -> io::Result<()> {
        // A turn paces nothing if it ends before the client's first message has arrived.
        tcp.readable().await?;
        // Under overload, each turn is granted just before the timeout, which must not cancel it.
        if let Ok(turn) = timeout(LATE_AFTER, self.turns.take(share, 1)).await {
            turn.yield_to_others().await;
            return Ok(());
        }
        let _place = self.late.acquire().await;
        check_open(tcp).await?;
        drop(self.turns.turn(share).await);
        check_open(tcp).await
    }
}

/// Does not wait, because the client's first message is still unread.
async fn check_open(tcp: &TcpStream) -> io::Result<()> {
    match tcp.ready(Interest::READABLE).await?.is_read_closed() {
        true => Err(io::ErrorKind::UnexpectedEof.into()),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use futures_util::future::join_all;
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;
    use tokio::time::{Instant, sleep_until};

    use super::*;

    const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
    const TURN_EVERY: Duration = Duration::from_millis(100);

    /// Returns the client's end and the node's end, after the client's first message.
    async fn connection() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(b"hello").await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        accepted.readable().await.unwrap();
        (client, accepted)
    }

    /// Pauses the clock. Another server's work leaves the handshakes one turn in each `TURN_EVERY`.
    async fn busy_node() -> Pacing {
        tokio::time::pause();
        let (pool, other) = (Pool::new(1), Share::of_server(Some(&[1; 16])));
        let pacing = Pacing::new(&pool);
        let mut held = pool.take(other, 1).await;
        tokio::spawn(async move {
            loop {
                sleep_until(Instant::now() + TURN_EVERY).await;
                drop(held);
                held = pool.take(other, 1).await;
            }
        });
        pacing
    }

    #[tokio::test]
    async fn an_overloaded_node_serves_clients_in_time_and_the_late_ones_afterward() {
        let (_client, tcp) = connection().await;
        let (pacing, began) = (busy_node().await, Instant::now());
        // Four clients arrive for each of 300 turns.
        let arrive = async |number: u32| {
            let arrival = began + TURN_EVERY * number / 4;
            sleep_until(arrival).await;
            let share = Share::default().with_user(number);
            pacing.wait(&tcp, share).await.unwrap();
            arrival.elapsed()
        };
        let waits = join_all((0..1_200).map(arrive)).await;
        let in_time = waits.iter().filter(|it| **it < CLIENT_TIMEOUT).count();
        assert!((300..400).contains(&in_time), "{in_time} were in time");
    }

    #[tokio::test]
    async fn a_turn_that_is_granted_at_the_last_moment_is_used() {
        let (_client, tcp) = connection().await;
        tokio::time::pause();
        let (pool, share) = (Pool::new(1), Share::default());
        let (pacing, held) = (Pacing::new(&pool), pool.take(share, 1).await);
        let mut waiting = Box::pin(pacing.wait(&tcp, share));
        assert!((&mut waiting).now_or_never().is_none());
        // This request would get the turn if the handshake lost it.
        let mut next = Box::pin(pool.take(share, 1));
        assert!((&mut next).now_or_never().is_none());
        drop(held);
        tokio::time::advance(2 * LATE_AFTER).await;
        timeout(CLIENT_TIMEOUT, waiting).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_late_handshake_whose_client_has_left_takes_no_turn() {
        let (client, tcp) = connection().await;
        drop(client);
        while check_open(&tcp).await.is_ok() {
            tokio::task::yield_now().await;
        }
        tokio::time::pause();
        let pool = Pool::new(1);
        let (pacing, _held) = (Pacing::new(&pool), pool.take(Share::default(), 1).await);
        let waited = timeout(CLIENT_TIMEOUT, pacing.wait(&tcp, Share::default())).await;
        let error = waited.unwrap().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }
}
