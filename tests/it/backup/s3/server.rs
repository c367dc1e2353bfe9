//! A real S3 server on loopback: SeaweedFS.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use accord_jepsen::{Api, Http, free_port, wait_until};
use serde_json::json;
use tempfile::TempDir;

use crate::between::tool;
use crate::support::SOON;

pub const KEY: &str = "backup-key";
pub const SECRET: &str = "backup-secret";
/// The bucket that needs the keys.
pub const PRIVATE: &str = "private";
/// The bucket that also accepts unsigned requests, so that a test can change requests and objects.
pub const OPEN: &str = "open";

/// The flags of all ports that the server listens on.
const PORTS: [&str; 9] = [
    "s3.port",
    "s3.port.https",
    "filer.port",
    "master.port",
    "volume.port",
    "s3.port.grpc",
    "filer.port.grpc",
    "master.port.grpc",
    "volume.port.grpc",
];

pub struct Server {
    pub http: SocketAddr,
    pub https: SocketAddr,
    ports: [u16; PORTS.len()],
    dir: TempDir,
    process: Child,
}

/// Finds the program, or reports the test as skipped.
pub fn weed() -> Option<PathBuf> {
    tool(&["weed"])
}

impl Server {
    pub async fn start(weed: &Path) -> Server {
        let dir = TempDir::new().unwrap();
        let write = |name, text: String| fs::write(dir.path().join(name), text).unwrap();
        let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        write("cert.pem", issued.cert.pem());
        write("key.pem", issued.signing_key.serialize_pem());
        let keys = json!([{ "accessKey": KEY, "secretKey": SECRET }]);
        let on_open = ["Read", "Write", "List"].map(|action| format!("{action}:{OPEN}"));
        let identities = json!([
            { "name": "backups", "credentials": keys, "actions": ["Read", "Write", "List"] },
            { "name": "anonymous", "actions": on_open },
        ]);
        write("s3.json", json!({ "identities": identities }).to_string());

        let ports = PORTS.map(|_| free_port().unwrap());
        let flags = "server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none \
            -master.volumeSizeLimitMB=64 -volume.max=100 -volume.minFreeSpace=0 -filer.localSocket=filer.sock \
            -s3 -s3.config=s3.json -s3.cert.file=cert.pem -s3.key.file=key.pem -s3.localSocket=s3.sock \
            -s3.port.iceberg=0";
        let port_flags = PORTS.iter().zip(ports);
        let process = Command::new(weed)
            .args(flags.split_whitespace())
            .args(port_flags.map(|(flag, port)| format!("-{flag}={port}")))
            .current_dir(&dir)
            .env_clear()
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(fs::File::create(dir.path().join("log")).unwrap())
            .spawn();
        let address = |place: usize| SocketAddr::from((Ipv4Addr::LOCALHOST, ports[place]));
        let server = Server {
            http: address(0),
            https: address(1),
            ports,
            dir,
            process: process.unwrap(),
        };
        for bucket in [PRIVATE, OPEN] {
            let path = format!("/buckets/{bucket}/");
            server.send_to(address(2), "POST", &path, "").await;
        }
        server.send("PUT", "ready", "yes").await;
        server
    }

    pub fn certificate(&self) -> PathBuf {
        self.dir.path().join("cert.pem")
    }

    /// Sends a request for an object of the open bucket, and returns the body of the response.
    pub async fn send(&self, method: &str, key: &str, body: &str) -> String {
        let path = format!("/{OPEN}/{key}");
        self.send_to(self.http, method, &path, body).await
    }

    /// Lists the objects of the open bucket that have this prefix.
    pub async fn keys(&self, prefix: &str) -> Vec<String> {
        let query = format!("?list-type=2&prefix={prefix}/");
        let listing = self.send("GET", &query, "").await;
        let keys = listing.split("<Key>").skip(1);
        keys.map(|rest| rest.split_once('<').unwrap().0.to_owned())
            .collect()
    }

    async fn send_to(&self, address: SocketAddr, method: &str, path: &str, body: &str) -> String {
        let api = Api::new(Http::new(), 0, address);
        let sent = wait_until(path, SOON * 2, || async {
            match api.send(method, path, &[], body.to_owned()).await {
                Ok(response) if response.status < 300 => Ok(response.text()),
                failed => Err(format!("{:?}", failed.map(|response| response.text()))),
            }
        });
        let log = || fs::read_to_string(self.dir.path().join("log")).unwrap();
        sent.await
            .unwrap_or_else(|error| panic!("{error}\n{}", log()))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        // No flag moves these sockets out of /tmp.
        for (flag, port) in PORTS.iter().zip(self.ports) {
            if let Some(service) = flag.strip_suffix(".port.grpc") {
                let _ = fs::remove_file(format!("/tmp/seaweedfs-{service}-grpc-{port}.sock"));
            }
        }
    }
}
