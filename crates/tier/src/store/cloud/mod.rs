//! S3, Azure Blob Storage and Google Cloud Storage, through `object_store`.
//!
//! An object is uploaded by one PUT, whose body `http.rs` streams from the file. All three services accept about 5 GiB that
//! way and make it visible atomically, so no part is held in memory and a crash leaves no parts in the bucket.

mod clients;
mod http;
#[cfg(all(test, feature = "s3", feature = "azure", feature = "gcs"))]
mod tests;

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::StreamExt;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{Attribute, Attributes, GetOptions, ObjectStore, ObjectStoreExt, PutOptions};

use self::http::Upload;
use super::attempt::{Attempt, STEP_BYTES};
use super::backend::{Backend, CacheFile, Fetched, Source};
use super::config::StoreConfig;
use super::error::{ErrorKind, Failure};

pub(super) use clients::open;

/// Keys in one page of a listing.
const PAGE_KEYS: usize = 64;
/// The error codes of S3 and of Azure for an object that must be restored before it is read.
const ARCHIVED_CODES: [&str; 3] = ["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"];

struct Bucket<S> {
    client: S,
    /// The prefix of all keys. It is empty or ends with `/`.
    prefix: String,
    attributes: Attributes,
}

impl<S: ObjectStore + PaginatedListStore> Bucket<S> {
    fn boxed(client: S, config: &StoreConfig) -> Box<dyn Backend> {
        let prefix = config.path.iter().skip(1).map(|part| format!("{}/", part.display())).collect();
        let class = config.get("s3.storage.class").map(|class| (Attribute::StorageClass, class.to_string()));
        Box::new(Bucket { client, prefix, attributes: class.into_iter().collect() })
    }

    fn path(&self, key: &str) -> Result<Path, Failure> {
        Path::parse(format!("{}{key}", self.prefix)).map_err(Failure::unavailable)
    }

    async fn remove(&self, path: &Path) -> Result<(), Failure> {
        match self.client.delete(path).await.map_err(failure) {
            Err(failure) if failure.kind == ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}

#[async_trait]
impl<S: ObjectStore + PaginatedListStore> Backend for Bucket<S> {
    async fn upload(&self, key: &str, source: &Source, attempt: &Attempt) -> Result<(), Failure> {
        let upload = Upload::new(source, attempt);
        let mut options = PutOptions { attributes: self.attributes.clone(), ..PutOptions::default() };
        options.extensions.insert(Arc::clone(&upload));
        let result = self.client.put_opts(&self.path(key)?, upload.placeholder(), options).await;
        upload.check(result.map(drop).map_err(|error| Failure::unavailable(failure(error).detail)))
    }

    async fn fetch(
        &self,
        key: &str,
        range: Range<u64>,
        size_bytes: u64,
        cache_dir: &std::path::Path,
        attempt: &Attempt,
    ) -> Result<Fetched, Failure> {
        let mut file = CacheFile::new(cache_dir, &range)?;
        if range.is_empty() {
            return file.finish();
        }
        let options = GetOptions { range: Some(range.into()), ..GetOptions::default() };
        let response = match self.client.get_opts(&self.path(key)?, options).await.map_err(failure) {
            // The store refused the read because the requested byte range begins beyond the end of the object.
            Err(failure) if failure.detail.contains("416 Range Not Satisfiable") => {
                Failure::check_size(self.size(key, attempt).await?, size_bytes)?;
                return Err(failure);
            }
            response => response?,
        };
        Failure::check_size(response.meta.size, size_bytes)?;
        let mut body = response.into_stream();
        while let Some(bytes) = body.next().await {
            file.append(&bytes.map_err(failure)?, attempt)?;
        }
        file.finish()
    }

    async fn size(&self, key: &str, _attempt: &Attempt) -> Result<u64, Failure> {
        Ok(self.client.head(&self.path(key)?).await.map_err(failure)?.size)
    }

    async fn delete(&self, key: &str, _attempt: &Attempt) -> Result<(), Failure> {
        self.remove(&self.path(key)?).await
    }

    async fn delete_prefix(&self, prefix: &str, attempt: &Attempt) -> Result<(), Failure> {
        let (prefix, mut page_token) = (format!("{}/", self.path(prefix)?), None);
        loop {
            let options =
                PaginatedListOptions { max_keys: Some(PAGE_KEYS), page_token, ..Default::default() };
            let page = self.client.list_paginated(Some(&prefix), options).await.map_err(failure)?;
            for object in page.result.objects.iter().filter(|it| it.location.as_ref().starts_with(&prefix)) {
                self.remove(&object.location).await?;
                attempt.progress(STEP_BYTES);
            }
            // Some servers end a listing with an empty token.
            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                return Ok(());
            }
        }
    }
}

fn failure(error: object_store::Error) -> Failure {
    let detail = error.to_string();
    // Remove the request's long URL from the error message, and keep the cause that follows it.
    let cause = detail.split_once("Error performing ").and_then(|(_, rest)| rest.split_once(" - "));
    let detail = cause.map_or(detail.as_str(), |(_, cause)| cause);
    // A 404 for a missing bucket is not reported as a missing object, because it says nothing about the object.
    let has_bucket = !detail.contains("NoSuchBucket") && !detail.contains("ContainerNotFound");
    match error {
        object_store::Error::NotFound { .. } if has_bucket => {
            Failure::new(ErrorKind::NotFound, "404 Not Found")
        }
        _ if ARCHIVED_CODES.iter().any(|code| detail.contains(code)) => Failure::new(
            ErrorKind::Archived,
            "restore it, and exclude the store from rules that archive objects",
        ),
        _ => Failure::unavailable(detail),
    }
}
