//! A client connection, plain or encrypted, that several tasks can write to without waiting.
//!
//! `tokio-rustls` needs exclusive access and a task to poll it. Fan-out threads have neither, so this module
//! drives rustls directly (docs/adr/0023).
//!
//! Invariants:
//! - Bytes that a write has accepted reach the client before those of any later write.
//! - TLS accepts new bytes only when the kernel has taken all earlier ones. A client that stops reading therefore
//!   holds at most one write in memory, and rustls limits that to 64 KiB.

use std::io;
use std::io::IoSlice;
use std::io::Read;
use std::io::Write;
use std::sync::Mutex;
use std::task::Context;
use std::task::Poll;

use accord_raft::lock;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio_rustls::rustls::ServerConnection;

use crate::net::tls::Stream;

/// A connection with one reader and any number of writers. The writers must agree on the order of their bytes.
#[derive(Debug)]
pub struct SharedStream {
    tcp: TcpStream,
    tls: Option<Box<Mutex<ServerConnection>>>,
}

impl From<Stream> for SharedStream {
    fn from(stream: Stream) -> SharedStream {
        match stream {
            Stream::Plain(tcp) => SharedStream { tcp, tls: None },
            Stream::Encrypted(stream) => {
                let (tcp, tls) = stream.into_inner();
                let tls = Some(Box::new(Mutex::new(tls)));
                SharedStream { tcp, tls }
            }
        }
    }
}

impl SharedStream {
    /// Reads into `buffer`. Returns 0 at the end of the stream.
    pub fn poll_read(
        &self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            if let Some(tls) = &self.tls {
                match lock(tls).reader().read(buffer) {
                    Err(error) if would_block(&error) => {}
                    read => return Poll::Ready(read),
                }
            }
            if self.tcp.poll_read_ready(context)?.is_pending() {
                if let Some(tls) = &self.tls {
                    // rustls shrinks its receive buffer only when it is asked to read. The error is expected.
                    let _ = lock(tls).read_tls(&mut NoInput);
                }
                return Poll::Pending;
            }
            let result = match &self.tls {
                None => self.socket().read(buffer).map(Some),
                Some(tls) => self.decrypt(&mut lock(tls)).map(|()| None),
            };
            match result {
                Ok(Some(read)) => return Poll::Ready(Ok(read)),
                Err(error) if !would_block(&error) => return Poll::Ready(Err(error)),
                Ok(None) | Err(_) => {}
            }
        }
    }

    /// Only one task may wait here.
    pub fn poll_write_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tcp.poll_write_ready(context)
    }

    /// Returns the number of bytes accepted. Some of them may still [need a flush](Self::needs_flush).
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let Some(tls) = &self.tls else {
            return self.socket().write(bytes);
        };
        let tls = &mut lock(tls);
        self.send_records(tls)?;
        let accepted = tls.writer().write(bytes)?;
        // Encryption cannot be undone, so the bytes count as written. The next flush reports any error.
        let _ = self.send_records(tls);
        Ok(accepted)
    }

    /// Whether accepted bytes are still waiting for room in the kernel.
    pub fn needs_flush(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| lock(tls).wants_write())
    }

    pub fn try_flush(&self) -> io::Result<()> {
        match &self.tls {
            Some(tls) => self.send_records(&mut lock(tls)),
            None => Ok(()),
        }
    }

    /// Flushes, and closes the sending direction. With TLS, it first sends `close_notify`.
    pub fn try_shutdown(&self) -> io::Result<()> {
        if let Some(tls) = &self.tls {
            // rustls queues the alert only once.
            lock(tls).send_close_notify();
        }
        self.try_flush()?;
        let shutdown = rustix::net::shutdown(&self.tcp, rustix::net::Shutdown::Write);
        Ok(shutdown?)
    }

    fn decrypt(&self, tls: &mut ServerConnection) -> io::Result<()> {
        tls.read_tls(&mut self.socket())?;
        tls.process_new_packets().map(drop).map_err(|error| {
            // Try to send the alert that tells the client what was wrong.
            let _ = self.send_records(tls);
            io::Error::new(io::ErrorKind::InvalidData, error)
        })
    }

    fn send_records(&self, tls: &mut ServerConnection) -> io::Result<()> {
        while tls.wants_write() {
            if tls.write_tls(&mut self.socket())? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    fn socket(&self) -> Socket<'_> {
        Socket(&self.tcp)
    }
}

pub fn would_block(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
}

struct NoInput;

impl Read for NoInput {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}

/// Non-blocking I/O that keeps Tokio's readiness up to date.
struct Socket<'a>(&'a TcpStream);

impl Read for Socket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut read = None;
        let result = self.0.try_io(Interest::READABLE, || {
            let bytes = *read.insert(rustix::io::read(self.0, &mut *buffer)?);
            // A short read drained the socket. Clear readiness, as Tokio does, to save a system call.
            match bytes == 0 || bytes == buffer.len() {
                true => Ok(bytes),
                false => Err(io::ErrorKind::WouldBlock.into()),
            }
        });
        read.map_or(result, Ok)
    }
}

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, records: &[IoSlice<'_>]) -> io::Result<usize> {
        match records {
            // `send` is cheaper than `writev`, which passes through the file layer.
            [record] => self.0.try_write(record),
            _ => self.0.try_write_vectored(records),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
pub mod tests {
    use std::future::poll_fn;
    use std::sync::Arc;

    use tokio::io::AsyncReadExt as _;
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;
    use tokio_rustls::TlsConnector;
    use tokio_rustls::client::TlsStream;
    use tokio_rustls::rustls::ClientConfig;
    use tokio_rustls::rustls::RootCertStore;
    use tokio_rustls::rustls::ServerConfig;
    use tokio_rustls::rustls::pki_types::PrivateKeyDer;

    use super::*;

    pub type Client = accord_raft::Stream<TlsStream<TcpStream>>;

    /// Returns both ends of a connection. The first is already writable.
    pub async fn pair(is_encrypted: bool) -> (SharedStream, Client) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap());
        let (client, accepted) = tokio::join!(client, listener.accept());
        let (client, server) = (client.unwrap(), accepted.unwrap().0);
        server.writable().await.unwrap();
        server.set_nodelay(true).unwrap();
        if !is_encrypted {
            return (Stream::Plain(server).into(), Client::Plain(client));
        }
        let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(certified.signing_key.serialize_der().into());
        let mut roots = RootCertStore::empty();
        roots.add(certified.cert.der().clone()).unwrap();
        let config = ServerConfig::builder().with_no_client_auth();
        let config = config.with_single_cert(vec![certified.cert.into()], key);
        let server = TlsAcceptor::from(Arc::new(config.unwrap())).accept(server);
        let config = ClientConfig::builder().with_root_certificates(roots);
        let connector = TlsConnector::from(Arc::new(config.with_no_client_auth()));
        let client = connector.connect("localhost".try_into().unwrap(), client);
        let (server, client) = tokio::join!(server, client);
        (
            Stream::Encrypted(Box::new(server.unwrap())).into(),
            Client::Encrypted(Box::new(client.unwrap())),
        )
    }

    impl SharedStream {
        pub fn tcp(&self) -> &TcpStream {
            &self.tcp
        }

        async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
            poll_fn(|context| self.poll_read(context, buffer)).await
        }
    }

    async fn encrypted_pair() -> (SharedStream, Box<TlsStream<TcpStream>>) {
        match pair(true).await {
            (server, Client::Encrypted(client)) => (server, client),
            (_, Client::Plain(_)) => unreachable!(),
        }
    }

    #[tokio::test]
    async fn a_small_buffer_reads_everything_up_to_the_end() {
        for is_encrypted in [false, true] {
            let (server, mut client) = pair(is_encrypted).await;
            let sent: Vec<u8> = (0..40_000_u32).map(|it| (it % 251) as u8).collect();
            client.write_all(&sent).await.unwrap();
            client.shutdown().await.unwrap();
            let (mut received, mut buffer) = (Vec::<u8>::new(), [0; 700]);
            while let read @ 1.. = server.read(&mut buffer).await.unwrap() {
                received.extend(&buffer[..read]);
            }
            assert!(received == sent);
        }
    }

    #[tokio::test]
    async fn accepted_bytes_arrive_before_close_notify() {
        let (server, mut client) = encrypted_pair().await;
        let mut accepted = 0;
        while let Ok(bytes) = server.try_write(&vec![7; 1 << 20]) {
            assert!(bytes <= 64 << 10);
            accepted += bytes;
        }
        assert!(server.needs_flush());
        let closing = async {
            while server.try_shutdown().is_err() {
                server.tcp.writable().await.unwrap();
            }
        };
        let mut received = Vec::new();
        // Without `close_notify`, this read would fail.
        let ((), read) = tokio::join!(closing, client.read_to_end(&mut received));
        assert_eq!(read.unwrap(), accepted);
    }

    #[tokio::test]
    async fn a_key_update_loses_nothing() {
        let (server, mut client) = encrypted_pair().await;
        client.get_mut().1.refresh_traffic_keys().unwrap();
        client.write_u8(1).await.unwrap();
        client.flush().await.unwrap();
        assert_eq!(server.read(&mut [0; 8]).await.unwrap(), 1);
        assert_eq!(server.try_write(&[2]).unwrap(), 1);
        assert_eq!(client.read_u8().await.unwrap(), 2);
    }

    #[tokio::test]
    async fn a_damaged_or_truncated_stream_is_an_error() {
        let damaged = [[23, 3, 3, 0, 32].as_slice(), &[0; 32]].concat();
        for (bytes, kind) in [
            (damaged.as_slice(), io::ErrorKind::InvalidData),
            (&damaged[..9], io::ErrorKind::UnexpectedEof),
        ] {
            let (server, mut client) = encrypted_pair().await;
            client.get_mut().0.write_all(bytes).await.unwrap();
            client.get_mut().0.shutdown().await.unwrap();
            assert_eq!(server.read(&mut [0; 8]).await.unwrap_err().kind(), kind);
        }
    }
}
