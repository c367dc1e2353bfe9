//! Tests against scripted servers on loopback. `tests/it/client_commands/` covers the proxy variables.

use reqwest::Method;
use tokio::io::AsyncReadExt as _;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tokio::net::TcpSocket;
use tokio::task::JoinHandle;
use tokio_rustls::rustls::RootCertStore;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(60);

fn client() -> Client {
    let tls = ClientConfig::builder().with_root_certificates(RootCertStore::empty());
    Client::new(tls.with_no_client_auth())
}

/// Accepts one connection and sends `response`. Returns the address and a task that yields the request.
async fn serve(response: String) -> (String, JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = Vec::with_capacity(4_096);
        stream.read_buf(&mut request).await.unwrap();
        // The client closes the connection early if the body is too large.
        let _ = stream.write_all(response.as_bytes()).await;
        String::from_utf8_lossy(&request).into_owned()
    });
    (address, server)
}

async fn get(base: &str) -> io::Result<(u16, Bytes)> {
    let endpoint = Endpoint::parse(&format!("{base}/keys?key=secret")).unwrap();
    client()
        .send(Method::GET, &endpoint, Some("secret"), TIMEOUT)
        .await
}

#[tokio::test]
async fn a_redirect_is_returned_and_not_followed() {
    let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    other.set_nonblocking(true).unwrap();
    let location = other.local_addr().unwrap();
    let response = format!("HTTP/1.1 307 Moved\r\nlocation: http://{location}/\r\n\r\n");
    let (address, server) = serve(response).await;
    assert_eq!(get(&format!("http://{address}")).await.unwrap().0, 307);
    assert!(other.accept().is_err());
    let request = server.await.unwrap();
    for line in [
        "GET /keys?key=secret HTTP/1.1",
        "authorization: Bearer secret",
        "connection: close",
        &format!("host: {address}"),
        &format!("user-agent: {USER_AGENT}"),
    ] {
        assert!(request.lines().any(|sent| sent == line), "{request}");
    }
}

#[tokio::test]
async fn the_body_size_is_limited() {
    for (bytes, is_accepted) in [(BODY_BYTES_MAX, true), (BODY_BYTES_MAX + 1, false)] {
        let (address, _) = serve(format!("HTTP/1.1 200 OK\r\n\r\n{}", "x".repeat(bytes))).await;
        let response = get(&format!("http://{address}")).await;
        assert_eq!(response.is_ok(), is_accepted);
    }
}

#[tokio::test]
async fn errors_name_the_cause_and_no_secret() {
    // Bound but not listening, so connections are refused.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let closed_address = closed.local_addr().unwrap();
    let (plain, _) = serve("HTTP/1.1 400 Bad Request\r\n\r\n".to_owned()).await;
    // A retry would find this port closed and report a different cause.
    let (hangs_up, _) = serve(String::new()).await;
    for (base, cause) in [
        (
            format!("https://{closed_address}"),
            "cannot connect: Connection refused",
        ),
        (format!("https://{plain}"), "TLS failed: received corrupt"),
        (format!("http://{hangs_up}"), "connection closed before"),
    ] {
        let error = get(&base).await.unwrap_err();
        assert!(error.to_string().starts_with(cause), "{error}");
        assert!(!format!("{error:?}").contains("secret"), "{error:?}");
    }
}

#[tokio::test]
async fn a_silent_server_times_out() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint::parse(&format!("http://{}", silent.local_addr().unwrap())).unwrap();
    let timeout = Duration::from_millis(50);
    let error = client()
        .send(Method::GET, &endpoint, None, timeout)
        .await
        .unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
}

/// The pinned `idna_adapter` has no Unicode tables.
#[test]
fn punycode_host_names_are_accepted() {
    let url = reqwest::Url::parse("https://xn--bcher-kva.example/").unwrap();
    assert_eq!(url.host_str(), Some("xn--bcher-kva.example"));
}
