//! The `hdfs://` store, through `hdfs-native`.
//!
//! The library queues up to 100 packets of 64 KiB for a read and 200 for a write. Reads therefore ask for small ranges, and
//! writes wait for the DataNodes' acknowledgement after as many bytes as their lease covers.

use std::ops::Range;
use std::path::Path;
use std::pin::pin;

use async_trait::async_trait;
use futures_util::StreamExt;
use hdfs_native::file::FileWriter;
use hdfs_native::{Client, ClientBuilder, HdfsError, WriteOptions};
use tokio::runtime::Handle;
use weir_budget::Holder;

use super::attempt::Attempt;
use super::backend::{Backend, CacheFile, Fetched, Source};
use super::config::StoreConfig;
use super::error::{ErrorKind, Failure};
use super::file::PARTIAL_SUFFIX;
use super::kind::StoreKind;

const READ_RANGE_BYTES: u64 = 512 << 10;
/// Unacknowledged bytes that an upload's own lease covers.
const WRITE_WINDOW_BYTES: u64 = 1 << 20;
/// Each acknowledgement costs the DataNodes a sync, so an upload borrows this much more while the pool has it.
const EXTRA_LEASE_BYTES: u64 = 8 << 20;
const EXTRA_WINDOW_BYTES: u64 = EXTRA_LEASE_BYTES / 4 * 3;

pub(super) struct Hdfs {
    client: Client,
    root: String,
}

impl Hdfs {
    /// Reads Hadoop's configuration files. It connects at the first request.
    pub(super) fn open(config: &StoreConfig) -> Result<Hdfs, String> {
        let mut builder = ClientBuilder::new()
            .with_url(format!("hdfs://{}", config.authority))
            .with_config(config.hadoop_properties())
            .with_io_runtime(Handle::current());
        if let Some(dir) = config.get("hdfs.config.dir") {
            std::fs::read_dir(dir)
                .map_err(|error| format!("Hadoop's configuration directory {dir}: {error}"))?;
            builder = builder.with_config_dir(dir);
        }
        builder = config.get("hdfs.user").into_iter().fold(builder, ClientBuilder::with_user);
        builder = config
            .get("hdfs.kerberos.principal")
            .into_iter()
            .fold(builder, ClientBuilder::with_kerberos_principal);
        builder =
            config.get("hdfs.kerberos.keytab").into_iter().fold(builder, ClientBuilder::with_kerberos_keytab);
        let client = builder.build().map_err(|error| failure(error).detail)?;
        Ok(Hdfs { client, root: config.path.display().to_string() })
    }

    fn path(&self, key: &str) -> String {
        format!("{}/{key}", self.root)
    }
}

#[async_trait]
impl Backend for Hdfs {
    async fn upload(&self, key: &str, source: &Source, attempt: &Attempt) -> Result<(), Failure> {
        let path = self.path(key);
        let partial = format!("{path}{PARTIAL_SUFFIX}");
        let write = async {
            // A deletion also ends the lease of an earlier attempt, which would refuse the new file.
            self.client.delete(&partial, false).await.map_err(failure)?;
            let mut writer = self.client.create(&partial, WriteOptions::default()).await.map_err(failure)?;
            copy(source, &mut writer, attempt).await?;
            self.client.rename(&partial, &path, true).await.map_err(failure)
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
        let reader = self.client.read(&self.path(key)).await.map_err(failure)?;
        // The library panics on a range beyond the end.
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

    async fn size(&self, key: &str, _attempt: &Attempt) -> Result<u64, Failure> {
        Ok(self.client.get_file_info(&self.path(key)).await.map_err(failure)?.length as u64)
    }

    async fn delete(&self, key: &str, _attempt: &Attempt) -> Result<(), Failure> {
        let path = self.path(key);
        self.client.delete(&format!("{path}{PARTIAL_SUFFIX}"), false).await.map_err(failure)?;
        self.client.delete(&path, false).await.map(drop).map_err(failure)
    }

    async fn delete_prefix(&self, prefix: &str, _attempt: &Attempt) -> Result<(), Failure> {
        self.client.delete(&self.path(prefix), true).await.map(drop).map_err(failure)
    }
}

/// Writes the file and closes it, which syncs its last block.
async fn copy(source: &Source, writer: &mut FileWriter, attempt: &Attempt) -> Result<(), Failure> {
    let (budget, mut done) = (attempt.budget(), 0);
    loop {
        // The reserve stays free for the other requests.
        let may_borrow = source.length() - done > WRITE_WINDOW_BYTES
            && budget.available() >= EXTRA_LEASE_BYTES + StoreKind::Hdfs.reserve_bytes();
        let extra = may_borrow
            .then(|| budget.try_lease(EXTRA_LEASE_BYTES, Holder::new("remote upload", 0)).ok())
            .flatten();
        let window_bytes = WRITE_WINDOW_BYTES + extra.as_ref().map_or(0, |_| EXTRA_WINDOW_BYTES);
        let end = (done + window_bytes).min(source.length());
        while done < end {
            let written = writer.write_bytes(source.window(done)?).await.map_err(failure)? as u64;
            attempt.progress(written);
            done += written;
        }
        if done == source.length() {
            return writer.close().await.map_err(failure);
        }
        writer.hsync().await.map_err(|error| match error {
            HdfsError::OperationFailed(why) if why.contains("erasure-coded") => {
                Failure::unavailable("erasure-coded directories are not supported: use a replicated one")
            }
            error => failure(error),
        })?;
    }
}

fn failure(error: HdfsError) -> Failure {
    match error {
        HdfsError::FileNotFound(_) => Failure::new(ErrorKind::NotFound, "no such file"),
        HdfsError::RPCError(class, _) if class.ends_with("FileNotFoundException") => {
            Failure::new(ErrorKind::NotFound, "no such file")
        }
        // A stack trace follows the first line.
        HdfsError::RPCError(class, message) | HdfsError::FatalRPCError(class, message) => {
            Failure::unavailable(format!("{class}: {}", message.lines().next().unwrap_or_default()))
        }
        HdfsError::IOError(error) => Failure::unavailable(error),
        // The list of replicas that follows is long.
        HdfsError::DataTransferError(why) if why.starts_with("All DataNodes failed") => {
            Failure::unavailable("no DataNode delivered the block")
        }
        // `Display` omits the cause.
        error => Failure::unavailable(format!("{error:?}")),
    }
}
