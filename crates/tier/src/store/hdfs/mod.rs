//! The `hdfs://` store, through `hdfs-native`.
//!
//! The library queues up to 100 packets of 64 KiB for a read and 200 for a write. Reads therefore ask for small ranges, and
//! writes wait for the DataNodes' acknowledgement after as many bytes as their lease covers.

pub(super) mod configuration;
mod entities;
mod name_node;
mod name_nodes;
mod settings;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt;
use hdfs_native::client::FileStatus;
use hdfs_native::file::FileWriter;
use hdfs_native::{HdfsError, WriteOptions};

use self::name_nodes::NameNodes;
use self::settings::Settings;
use super::attempt::Attempt;
use super::backend::{Backend, CacheFile, Fetched, Source};
use super::config::StoreConfig;
use super::error::{ErrorKind, Failure};
use super::file::PARTIAL_SUFFIX;

const READ_RANGE_BYTES: u64 = 512 << 10;
/// The most unacknowledged bytes of an upload. Each acknowledgement costs the DataNodes a sync.
const WRITE_WINDOW_BYTES: u64 = 3 << 20;
/// After this long without an acknowledgement from the DataNodes, the HDFS library closes a write pipeline.
const PIPELINE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Hdfs {
    name_nodes: NameNodes,
    root: String,
    file_mode: u32,
}

impl Hdfs {
    /// Reads Hadoop's configuration files. It connects at the first request.
    pub(super) fn open(config: &StoreConfig) -> Result<Hdfs, String> {
        let settings = Settings::load(config, &|name| std::env::var(name).ok())?;
        let (root, file_mode) = (config.path.display().to_string(), settings.file_mode);
        Ok(Hdfs { name_nodes: NameNodes::new(config, settings)?, root, file_mode })
    }

    async fn remove(&self, path: &str, recursive: bool, attempt: &Attempt) -> Result<(), Failure> {
        self.name_nodes
            .call(attempt, |client| async move { client.delete(path, recursive).await })
            .await
            .map(drop)
    }

    async fn status(&self, path: &str, attempt: &Attempt) -> Result<FileStatus, Failure> {
        self.name_nodes.call(attempt, |client| async move { client.get_file_info(path).await }).await
    }

    fn path(&self, key: &str) -> String {
        format!("{}/{key}", self.root)
    }
}

#[async_trait]
impl Backend for Hdfs {
    async fn upload(&self, key: &str, source: &Source, attempt: &Attempt) -> Result<(), Failure> {
        let path = &self.path(key);
        let partial = &format!("{path}{PARTIAL_SUFFIX}");
        let write = async {
            // Delete any file from an earlier attempt first. That also ends its HDFS lease, which would block creating the
            // new file.
            self.remove(partial, false, attempt).await?;
            let options = &WriteOptions::default().permission(self.file_mode);
            let writer = self
                .name_nodes
                .call(attempt, |client| async move { client.create(partial, options).await })
                .await?;
            let block_bytes = self.status(partial, attempt).await?.blocksize.filter(|bytes| *bytes > 0);
            let block_bytes =
                block_bytes.ok_or_else(|| Failure::unavailable("the NameNode names no block size"))?;
            tokio::spawn(write_and_close(source.clone(), writer, block_bytes, attempt.clone()))
                .await
                .map_err(Failure::unavailable)??;
            self.name_nodes
                .call(attempt, |client| async move { client.rename(partial, path, true).await })
                .await
        };
        write
            .await
            .map_err(|it| if it.kind == ErrorKind::NotFound { Failure::unavailable(it.detail) } else { it })
    }

    async fn fetch(
        &self,
        key: &str,
        range: Range<u64>,
        size_bytes: u64,
        cache_dir: &Path,
        attempt: &Attempt,
    ) -> Result<Fetched, Failure> {
        let path = &self.path(key);
        let reader = self.name_nodes.call(attempt, |client| async move { client.read(path).await }).await?;
        // Check the file's size first, because the HDFS library panics on a range beyond the end of the file.
        Failure::check_size(reader.file_length() as u64, size_bytes)?;
        let mut file = CacheFile::new(cache_dir, &range)?;
        for start in range.clone().step_by(READ_RANGE_BYTES as usize) {
            let length = (range.end - start).min(READ_RANGE_BYTES);
            let mut packets = pin!(reader.read_range_stream(start as usize, length as usize));
            while let Some(bytes) = packets.next().await {
                file.append(&bytes.map_err(failure)?, attempt)?;
            }
        }
        file.finish()
    }

    async fn size(&self, key: &str, attempt: &Attempt) -> Result<u64, Failure> {
        Ok(self.status(&self.path(key), attempt).await?.length as u64)
    }

    async fn delete(&self, key: &str, attempt: &Attempt) -> Result<(), Failure> {
        let path = self.path(key);
        self.remove(&format!("{path}{PARTIAL_SUFFIX}"), false, attempt).await?;
        self.remove(&path, false, attempt).await
    }

    async fn delete_prefix(&self, prefix: &str, attempt: &Attempt) -> Result<(), Failure> {
        self.remove(&self.path(prefix), true, attempt).await
    }
}

/// Writes a file in a task that outlives a cancelled upload, because an HDFS writer that is merely dropped keeps its
/// pipeline and its packet queues. The task holds the upload's concurrency slot and memory lease until the file is closed or
/// the library has had time to abandon the pipeline.
async fn write_and_close(
    source: Source,
    mut writer: FileWriter,
    block_bytes: u64,
    attempt: Attempt,
) -> Result<(), Failure> {
    let mut work = pin!(async {
        let copied = copy(&source, &mut writer, block_bytes, &attempt).await;
        if copied.is_err() {
            let _ = writer.close().await;
        }
        copied
    });
    loop {
        let was_cancelled = attempt.check();
        match tokio::time::timeout(PIPELINE_TIMEOUT, &mut work).await {
            Ok(result) => return result,
            Err(_) => was_cancelled?,
        }
    }
}

/// Writes, syncs and closes the file. A sync covers only the current block and closing syncs nothing, so each block ends a window.
async fn copy(
    source: &Source,
    writer: &mut FileWriter,
    block_bytes: u64,
    attempt: &Attempt,
) -> Result<(), Failure> {
    let mut done = 0;
    while done < source.length() {
        let end =
            (done + WRITE_WINDOW_BYTES).min((done + 1).next_multiple_of(block_bytes)).min(source.length());
        while done < end {
            attempt.check()?;
            let mut bytes = source.window(done)?;
            bytes.truncate((end - done) as usize);
            let written = writer.write_bytes(bytes).await.map_err(failure)? as u64;
            attempt.progress(written);
            done += written;
        }
        writer.hsync().await.map_err(|error| match error {
            HdfsError::OperationFailed(why) if why.contains("erasure-coded") => {
                Failure::unavailable("erasure-coded directories are not supported: use a replicated one")
            }
            error => failure(error),
        })?;
    }
    writer.close().await.map_err(failure)
}

fn failure(error: HdfsError) -> Failure {
    match error {
        HdfsError::FileNotFound(_) => Failure::new(ErrorKind::NotFound, "no such file"),
        HdfsError::RPCError(class, _) if class.ends_with("FileNotFoundException") => {
            Failure::new(ErrorKind::NotFound, "no such file")
        }
        // Keep only the first line of an RPC error's message, because a Java stack trace follows it.
        HdfsError::RPCError(class, message) | HdfsError::FatalRPCError(class, message) => {
            Failure::unavailable(format!("{class}: {}", message.lines().next().unwrap_or_default()))
        }
        HdfsError::PermissionDenied(message) => Failure::unavailable(format!(
            "AccessControlException: {}",
            message.lines().next().unwrap_or_default()
        )),
        // The library omits the reason for which Kerberos has no credential.
        HdfsError::NoSASLMechanism => Failure::unavailable(
            "the NameNode needs a GSSAPI login: check hadoop.security.authentication, the principal, and the keytab or ticket cache",
        ),
        HdfsError::IOError(error) => Failure::unavailable(error),
        // Replace the library's message, which ends with a long list of replicas.
        HdfsError::DataTransferError(why) if why.starts_with("All DataNodes failed") => {
            Failure::unavailable("no DataNode delivered the block")
        }
        // Format the HDFS error with `Debug`, because `Display` omits its cause.
        error => Failure::unavailable(format!("{error:?}")),
    }
}
