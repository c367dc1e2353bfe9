//! A target in S3-compatible storage. A folder is the common prefix of its objects.
//!
//! Invariants:
//! - Requests go to a metadata service only if the user has asked for role credentials.
//! - No error contains a secret key or a session token.

mod commit;
mod failure;
mod settings;

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::thread;
use std::time::Instant;

use futures_util::StreamExt as _;
use futures_util::TryStreamExt as _;
use futures_util::stream;
use object_store::ObjectMeta;
use object_store::ObjectStore as _;
use object_store::ObjectStoreExt as _;
use object_store::PutMode;
use object_store::PutPayload;
use object_store::aws::AmazonS3;
use object_store::path::Path;
use tokio::runtime;

use super::Store;
use settings::RETRY;
use settings::Settings;

pub struct Bucket {
    settings: Settings,
    plain: Arc<AmazonS3>,
    checksumming: Arc<AmazonS3>,
    /// Whether uploads have a checksum header. A bucket with Object Lock demands it, and some stores reject it. So a
    /// store other than AWS gets it only after refusing an upload without it.
    sends_checksums: AtomicBool,
    /// Runs the requests on another thread, because the caller may be inside a runtime itself.
    runtime: runtime::Handle,
}

impl Bucket {
    /// Reads the settings from the environment. `location` is `BUCKET/PREFIX`. Sends no request.
    pub fn open(location: &str) -> Result<Bucket, String> {
        let settings = Settings::read(location, |name| std::env::var(name).ok())?;
        let [plain, checksumming] = settings.clients()?.map(Arc::new);
        let runtime = runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        let handle = runtime.handle().clone();
        thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
        Ok(Bucket {
            sends_checksums: AtomicBool::new(settings.is_aws()),
            settings,
            plain,
            checksumming,
            runtime: handle,
        })
    }

    fn put(&self, name: &str, bytes: &[u8], mode: &PutMode) -> io::Result<()> {
        let payload = PutPayload::from(bytes.to_vec());
        let upload = || {
            self.request(name, |client, path| {
                let (payload, options) = (payload.clone(), mode.clone().into());
                async move { client.put_opts(&path, payload, options).await.map(drop) }
            })
        };
        match upload() {
            Err(error)
                if error.kind() == io::ErrorKind::InvalidInput
                    && !self.sends_checksums.swap(true, Ordering::Relaxed) =>
            {
                upload()
            }
            uploaded => uploaded,
        }
    }

    /// Lists all objects below a folder, by their names in the target. `""` is the whole target.
    fn objects(&self, folder: &str) -> io::Result<Vec<(String, ObjectMeta)>> {
        let objects: Vec<ObjectMeta> = self.request(folder, |client, path| async move {
            client.list(Some(&path)).try_collect().await
        })?;
        let named = objects.into_iter().filter_map(|object| {
            let parts = object.location.prefix_match(&self.settings.prefix)?;
            Some((Path::from_iter(parts).to_string(), object))
        });
        Ok(named.collect())
    }

    /// Sends a request, and retries the transient errors that `object_store` does not.
    fn request<T: Send + 'static, F>(
        &self,
        name: &str,
        start: impl Fn(Arc<AmazonS3>, Path) -> F,
    ) -> io::Result<T>
    where
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        let (began, mut delay) = (Instant::now(), RETRY.backoff.init_backoff);
        for _ in 0..RETRY.max_retries {
            match self.attempt(name, &start) {
                Err(error)
                    if error.kind() == io::ErrorKind::Interrupted
                        && began.elapsed() < RETRY.retry_timeout => {}
                result => return result,
            }
            #[expect(clippy::disallowed_methods, reason = "a store sends no events")]
            thread::sleep(delay);
            delay = (delay * 2).min(RETRY.backoff.max_backoff);
        }
        self.attempt(name, start)
    }

    fn attempt<T: Send + 'static, F>(
        &self,
        name: &str,
        start: impl FnOnce(Arc<AmazonS3>, Path) -> F,
    ) -> io::Result<T>
    where
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        let parts = name.split_terminator('/').map(Into::into);
        let path = self.settings.prefix.parts().chain(parts).collect();
        let client = match self.sends_checksums.load(Ordering::Relaxed) {
            true => &self.checksumming,
            false => &self.plain,
        };
        let request = Box::pin(start(Arc::clone(client), path));
        let (sender, response) = mpsc::sync_channel(1);
        self.runtime.spawn(accord_raft::boxed(async move {
            drop(sender.send(request.await))
        }));
        let result = response.recv().map_err(io::Error::other)?;
        result.map_err(|error| failure::describe(&error, &self.settings))
    }
}

impl Store for Bucket {
    /// Does not list with a delimiter, because some stores then include the folders whose objects were deleted.
    fn list(&self) -> io::Result<Vec<String>> {
        let objects = self.objects("")?;
        let names = objects
            .iter()
            .filter_map(|(name, _)| name.split('/').next());
        let names: BTreeSet<&str> = names.collect();
        Ok(names.into_iter().map(str::to_owned).collect())
    }

    fn sizes(&self, folder: &str) -> io::Result<BTreeMap<String, u64>> {
        let objects = self.objects(folder)?.into_iter();
        Ok(objects.map(|(name, object)| (name, object.size)).collect())
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        self.request(name, |client, path| async move {
            Ok(client.get(&path).await?.bytes().await?.into())
        })
    }

    fn create_folder(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    /// Needs no condition, because only one run writes into a backup's folder. So every failed attempt can be retried.
    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.put(name, bytes, &PutMode::Overwrite)
    }

    fn commit(&self, folder: &str, name: &str, bytes: &[u8]) -> io::Result<()> {
        commit::run(self, folder, name, bytes)
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        self.request(name, |client, path| async move {
            let below = client.list(Some(&path)).map_ok(|object| object.location);
            let mut paths: Vec<Path> = below.try_collect().await?;
            if paths.is_empty() {
                paths.push(path);
            }
            let mut deletions = client.delete_stream(stream::iter(paths).map(Ok).boxed());
            while let Some(deleted) = deletions.next().await {
                match deleted {
                    Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        })
    }

    fn has_late_writes(&self) -> bool {
        true
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Settings { bucket, prefix, .. } = &self.settings;
        let url = format!("s3://{bucket}/{prefix}");
        formatter.write_str(url.trim_end_matches('/'))
    }
}
