//! A private temporary folder, and the node that serves a restored backup from it.
//!
//! Invariants:
//! - The node is stopped and the folder is removed when the command ends, also on SIGINT, SIGTERM and the loss of
//!   the terminal.
//! - The node has no peers and no agents, listens only on loopback, and admits only a random API key.

use std::fs;
use std::fs::DirBuilder;
use std::fs::File;
use std::io;
use std::io::BufRead as _;
use std::io::BufReader;
use std::net::TcpListener;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::path::PathBuf;
use std::process::Child;
use std::process::Command;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use accord_raft::lock;
use accord_raft::restore::RestoreOptions;
use data_encoding::HEXLOWER;
use sha2::Digest as _;
use sha2::Sha256;
use tokio::signal::unix::SignalKind;
use tokio::signal::unix::signal;
use uuid::Uuid;

use crate::error::Error;
use crate::hangup::terminal_closed;
use crate::nodes::Nodes;
use crate::output::note;
use crate::secrets::random_secret;
use accord_common::config::access::API_KEY_PREFIX;
use accord_common::config::path::CONFIG_DIR;
use accord_common::config::supervisor::READY;

const NODE: u64 = 1;
/// Enough for one reader, and independent of the size of the backup.
const NODE_MEMORY_BYTES: usize = 128 << 20;
/// Allows for a server with very many channels on a slow disk.
const START_TIMEOUT: Duration = Duration::from_secs(600);

pub struct Scratch(Arc<Shared>);

struct Shared {
    /// The name of the folder, the cluster and the API key.
    name: String,
    folder: PathBuf,
    /// The lock is also held during a restore, so that the folder is never removed under an open store.
    node: Mutex<Option<Child>>,
    is_interrupted: AtomicBool,
}

impl Scratch {
    /// `purpose` becomes part of the folder's name.
    pub fn new(purpose: &str) -> Result<Scratch, Error> {
        let name = format!("accord-{purpose}-{}", Uuid::now_v7().simple());
        let scratch = Scratch(Arc::new(Shared {
            folder: std::env::temp_dir().join(&name),
            name,
            node: Mutex::default(),
            is_interrupted: AtomicBool::default(),
        }));
        remove_on_signal(Arc::clone(&scratch.0))?;
        Ok(scratch)
    }

    /// Runs `work` with a folder that has no node, and removes it.
    pub fn with_folder<T>(
        purpose: &str,
        work: impl FnOnce(&Scratch) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let scratch = Scratch::new(purpose)?;
        let mut node = lock(&scratch.0.node);
        scratch.0.create(&mut node)?;
        let result = work(&scratch);
        // The callers continue after some errors.
        if scratch.check_interrupted().is_err() {
            scratch.0.remove_and_exit(&mut node);
        }
        result
    }

    /// Returns the folder, for use inside [`Scratch::with_folder`] or the restore of [`Scratch::serve`].
    pub fn folder(&self) -> &Path {
        &self.0.folder
    }

    /// Replaces any previous node with one whose store `restore` builds, and returns a client of it.
    pub fn serve(
        &self,
        restore: impl FnOnce(RestoreOptions) -> Result<(), Error>,
    ) -> Result<Nodes, Error> {
        let Shared { name, folder, .. } = &*self.0;
        let mut node = lock(&self.0.node);
        self.0.create(&mut node)?;
        restore(RestoreOptions {
            cluster: name.clone(),
            node: NODE,
            data_dir: folder.join("data"),
            nodes: vec![(NODE, None)],
            replication: None,
        })?;
        let key = format!("{API_KEY_PREFIX}{}", random_secret()?);
        let (child, address) = self.spawn(&key).map_err(|error| self.0.failure(error))?;
        let stdout = node.insert(child).stdout.take();
        drop(node);
        self.wait_until_ready(stdout.expect("the node's output is piped"))?;
        Nodes::local(&address, &key)
    }

    /// Fails once a signal has arrived. A restore calls this often, because the removal waits for it.
    pub fn check_interrupted(&self) -> Result<(), Error> {
        match self.0.is_interrupted.load(Ordering::Relaxed) {
            true => Err(Error::Interrupted),
            false => Ok(()),
        }
    }

    /// Returns the node and its API address.
    fn spawn(&self, key: &str) -> io::Result<(Child, String)> {
        let Shared { name, folder, .. } = &*self.0;
        let bind = || TcpListener::bind("127.0.0.1:0");
        let (api, peer) = (bind()?, bind()?);
        let (api, peer) = ({ api }.local_addr()?, { peer }.local_addr()?);
        let sha256 = HEXLOWER.encode(&Sha256::digest(key));
        let config = format!(
            r#"
            cluster.name = "{name}"
            storage.free_bytes_min = 0
            runtime.memory_bytes = {NODE_MEMORY_BYTES}
            auth.anonymous = "none"
            auth.public_metrics = false
            node = [{{ id = {NODE}, api = "{api}", peer = "{peer}", data_dir = "${{{CONFIG_DIR}}}/data" }}]
            api_key = [{{ name = "{name}", sha256 = "{sha256}", allow = ["read", "manage", "impersonate"] }}]
            "#
        );
        fs::write(folder.join("cluster.toml"), config)?;
        let child = Command::new(std::env::current_exe()?)
            .args(["serve", "--exit-with-parent", "--log", "error", "--node"])
            .arg(NODE.to_string())
            .arg("--config")
            .arg(folder.join("cluster.toml"))
            .env_clear()
            // Variables such as `ACCORD_DATA_DIR` are meant for a real node.
            .envs(
                std::env::vars_os()
                    .filter(|(name, _)| !name.as_encoded_bytes().starts_with(b"ACCORD_")),
            )
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(folder.join("log"))?)
            .process_group(0)
            .spawn()?;
        Ok((child, api.to_string()))
    }

    fn wait_until_ready(&self, stdout: impl io::Read + Send + 'static) -> Result<(), Error> {
        let (sender, first_line) = mpsc::sync_channel(1);
        thread::spawn(move || sender.send(BufReader::new(stdout).lines().next()));
        if matches!(first_line.recv_timeout(START_TIMEOUT), Ok(Some(Ok(line))) if line == READY) {
            return Ok(());
        }
        self.check_interrupted()?;
        let log = fs::read_to_string(self.0.folder.join("log")).unwrap_or_default();
        Err(Error::Backup(format!(
            "the temporary node did not start: {}",
            log.lines().last().unwrap_or("it gave no reason")
        )))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.0.remove(&mut lock(&self.0.node));
    }
}

impl Shared {
    fn create(&self, node: &mut Option<Child>) -> Result<(), Error> {
        self.remove(node);
        let created = DirBuilder::new().mode(0o700).create(&self.folder);
        created.map_err(|error| self.failure(error))
    }

    fn failure(&self, error: io::Error) -> Error {
        Error::Io(error).context(format!(
            "cannot use {} (TMPDIR selects another folder)",
            self.folder.display()
        ))
    }

    fn remove_and_exit(&self, node: &mut Option<Child>) -> ! {
        self.remove(node);
        std::process::exit(Error::Interrupted.exit_code().into())
    }

    fn remove(&self, node: &mut Option<Child>) {
        if let Some(mut child) = node.take() {
            // These fail only if the node has exited.
            let _ = child.kill();
            let _ = child.wait();
        }
        match fs::remove_dir_all(&self.folder) {
            Err(error) if self.folder.exists() => note(&format!(
                "cannot remove {}, which holds data from the backup: {error}",
                self.folder.display()
            )),
            Ok(()) | Err(_) => {}
        }
    }
}

/// Waits for signals on a separate thread, because the command may be blocked in a write to its output.
fn remove_on_signal(shared: Arc<Shared>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let entered = runtime.enter();
    let (mut interrupt, mut terminate, hangup) = (
        signal(SignalKind::interrupt())?,
        signal(SignalKind::terminate())?,
        terminal_closed()?,
    );
    drop(entered);
    thread::spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
                () = hangup => {}
            }
        });
        shared.is_interrupted.store(true, Ordering::Relaxed);
        shared.remove_and_exit(&mut lock(&shared.node));
    });
    Ok(())
}
