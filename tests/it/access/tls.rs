//! Certificates: who is let in, and how they are changed while a cluster serves.

use std::fs;
use std::sync::Arc;

use accord_jepsen::{Api, Cluster, ClusterOptions, Oddity, raw, wait_until};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, version};

use super::certify;
use crate::support::{SOON, assert_gapless, options, own_cluster, run, started};
use crate::writer::{Writer, assert_kept, read_whole, wait_all_caught_up};

const STRANGERS: &str = r#"accord_peer_refused_total{reason="certificate"}"#;

async fn secure(nodes: u64) -> Cluster {
    started(ClusterOptions {
        secure: true,
        ..options(nodes)
    })
    .await
}

async fn wait_metric(api: &Api, name: &str, is_reached: impl Fn(f64) -> bool) {
    let reached = wait_until(name, SOON, || async {
        let value = api.metric(name).await.map_err(|error| error.to_string())?;
        is_reached(value).then_some(()).ok_or(value.to_string())
    });
    reached.await.unwrap();
}

#[test]
fn the_ports_take_whom_they_should() {
    run(120, async {
        let cluster = secure(1).await;
        let file = |name| cluster.directory().join(name);
        let mut roots = RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_file(file("tls/ca.pem")).unwrap())
            .unwrap();
        let client = |version| {
            ClientConfig::builder_with_protocol_versions(&[version])
                .with_root_certificates(roots.clone())
        };
        let connect = async |config: ClientConfig, address| {
            let tcp = TcpStream::connect(address).await.unwrap();
            TlsConnector::from(Arc::new(config))
                .connect("127.0.0.1".try_into().unwrap(), tcp)
                .await
        };
        for version in [&version::TLS12, &version::TLS13] {
            connect(client(version).with_no_client_auth(), cluster.api_addr(1))
                .await
                .unwrap();
        }
        let plain = raw::send_and_drain(cluster.api_addr(1), b"GET /api HTTP/1.1\r\n\r\n")
            .await
            .unwrap();
        assert!(String::from_utf8_lossy(&plain.received).contains("https://"));

        certify(&cluster, "other", 1);
        let chain = vec![CertificateDer::from_pem_file(file("other/node-1.pem")).unwrap()];
        let key = PrivateKeyDer::from_pem_file(file("other/node-1.key")).unwrap();
        let foreign = client(&version::TLS13)
            .with_client_auth_cert(chain, key)
            .unwrap();
        for stranger in [client(&version::TLS13).with_no_client_auth(), foreign] {
            // TLS 1.3 judges a client after that has finished.
            if let Ok(mut tls) = connect(stranger, cluster.peer_addr(1)).await {
                assert!(tls.read_u8().await.is_err());
            }
        }
        drop(raw::send_and_drain(cluster.peer_addr(1), b"\x89ACCORD\n").await);
        wait_metric(&cluster.api(1), STRANGERS, |count| count >= 3.0).await;
    });
}

#[test]
fn certificates_are_rotated_under_load_and_broken_ones_ignored() {
    run(240, async {
        let cluster = secure(3).await;
        let apis = cluster.apis(&cluster.ids());
        let channel = apis[0].new_channel().await.unwrap();
        let mut socket = apis[1].connect(&channel, "bea").await.unwrap();
        let writer = Writer::start(apis.clone(), &channel, "ada");
        let file = |name| cluster.directory().join(name);
        let rotation = async {
            fs::copy(file("tls/node-2.key"), file("tls/node-1.key")).unwrap();
            let failing = r#"accord_tls_reload_failing{port="api"}"#;
            wait_metric(&apis[0], failing, |value| value == 1.0).await;
            assert!(
                cluster
                    .api(1)
                    .get("/api/cluster")
                    .await
                    .unwrap()
                    .text()
                    .contains("cannot be used")
            );
            certify(&cluster, "tls", 30);
            for (node, port) in cluster
                .ids()
                .into_iter()
                .flat_map(|node| [(node, "api"), (node, "peer")])
            {
                let name = format!(r#"accord_tls_expires_seconds{{port="{port}"}}"#);
                wait_metric(&cluster.api(node), &name, |seconds| {
                    (seconds / 86_400.0).round() == 30.0
                })
                .await;
            }
            wait_metric(&apis[0], failing, |value| value == 0.0).await;
            // New links with the new certificates; and `rejoin` gets through TLS and tokens, or it would not delete.
            cluster.kill(3).unwrap();
            writer.wait_more(20, SOON).await;
            let rejoined = wait_until("rejoin", SOON, || async {
                let output = cluster.run_command(3, "rejoin", &["--delete"]).unwrap();
                output
                    .status
                    .success()
                    .then_some(())
                    .ok_or(format!("{output:?}"))
            });
            rejoined.await.unwrap();
            cluster.restart(3).await.unwrap();
        };
        let mut heard = Vec::new();
        tokio::select! {
            () = rotation => {}
            () = async { loop { heard.push(socket.message().await.unwrap()); } } => {}
        }
        let acked = writer.finish().await;
        heard.extend(socket.messages(acked.len() - heard.len()).await.unwrap());
        assert_gapless(&heard, 1);
        assert_kept(&heard, &acked);
        wait_all_caught_up(&apis, &channel, &heard).await;
    });
}

#[test]
fn recover_refuses_while_an_untrusted_node_runs() {
    run(120, async {
        let cluster = secure(3).await;
        // A graceful stop writes the applied state, without which there is nothing to recover.
        cluster.stop(3, SOON).await.unwrap();
        certify(&cluster, "other", 30);
        let file = |name| cluster.directory().join(name);
        fs::copy(file("other/ca.pem"), file("tls/ca.pem")).unwrap();
        let recover = || cluster.run_command(3, "recover", &["--yes"]).unwrap();
        let refused = recover();
        let error = String::from_utf8_lossy(&refused.stderr);
        assert!(
            !refused.status.success() && error.contains("cannot determine"),
            "{refused:?}"
        );
        cluster.kill_all().unwrap();
        let done = recover();
        assert!(done.status.success(), "{done:?}");
    });
}

#[test]
fn a_cluster_serves_while_tls_between_its_nodes_is_switched_on() {
    run(300, async {
        let cluster = own_cluster(3).await;
        let apis = cluster.apis(&cluster.ids());
        let channel = apis[0].new_channel().await.unwrap();
        let writer = Writer::start(apis.clone(), &channel, "ada");
        let sections = certify(&cluster, "tls", 30);
        let peer = &sections[sections.find("[tls.peer]").unwrap()..];
        for allow_plain in [true, false] {
            for node in cluster.ids() {
                cluster.stop(node, SOON).await.unwrap();
                writer.wait_more(5, SOON).await;
                let extra = format!("{peer}\nallow_plain = {allow_plain}\n");
                cluster
                    .start_odd(
                        node,
                        &Oddity {
                            extra,
                            ..Oddity::default()
                        },
                    )
                    .unwrap();
                cluster.wait_all_ready().await.unwrap();
            }
        }
        let acked = writer.finish().await;
        assert_kept(&read_whole(&apis[2], &channel).await, &acked);
        cluster.kill(3).unwrap();
        cluster.start_odd(3, &Oddity::default()).unwrap();
        wait_metric(&apis[0], STRANGERS, |count| count >= 2.0).await;
        wait_metric(&apis[2], "accord_ready", |ready| ready == 0.0).await;
    });
}
