//! `meta.properties`: the cluster and the node that own a log directory, and the directory's id.

use std::collections::BTreeMap;
use std::path::Path;

use encoding_rs::UTF_8;
use java_properties::{PropertiesIter, PropertiesWriter};
use weir_protocol::wire::Uuid;

use super::{LogDir, SMALL_FILE_LIMIT_BYTES};
use crate::error::{IoContext, StorageError};

/// The file that names the cluster and the node that own the directory.
pub const META_PROPERTIES: &str = "meta.properties";

/// `meta.properties`, version 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetaProperties {
    /// The `cluster.id` of the cluster that owns the log directory.
    pub cluster_id: String,
    /// The `node.id` of the node that owns the log directory.
    pub node_id: i32,
    /// `directory.id`; absent in directories of old releases.
    pub directory_id: Option<Uuid>,
    /// All other properties in `meta.properties`. They are preserved when the file is rewritten.
    pub other: BTreeMap<String, String>,
}

impl MetaProperties {
    /// Reads the content of the file. Input is untrusted.
    ///
    /// # Errors
    /// [`StorageError::MetaProperties`], whose message says how to fix it.
    pub fn parse(bytes: &[u8], path: &Path) -> Result<Self, StorageError> {
        let fail = |reason: String| StorageError::MetaProperties { path: path.to_path_buf(), reason };
        let fix = "restore the file from another log directory of this node (only directory.id differs), \
             or, if the directory holds no data that you need, remove it so that it is formatted again";
        let mut values = BTreeMap::new();
        // Kafka escapes all that is not ASCII, and weir writes it as UTF-8. The parser panics on a truncated character.
        PropertiesIter::new_with_encoding(String::from_utf8_lossy(bytes).as_bytes(), UTF_8)
            .read_into(|name, value| drop(values.insert(name, value.trim().to_owned())))
            .map_err(|error| fail(format!("{error}; {fix}")))?;
        if values.is_empty() {
            return Err(fail(format!("it is empty; {fix}")));
        }
        let version = values.remove("version").ok_or_else(|| fail(format!("it has no version; {fix}")))?;
        match version.as_str() {
            "0" => {
                return Err(fail(
                    "it has version 0, so the directory belongs to a ZooKeeper-mode broker; migrate its \
                     cluster to KRaft with Kafka 3.9 first, or use another directory"
                        .to_owned(),
                ));
            }
            "1" => {}
            other => return Err(fail(format!("unknown version {other:?}; only version 1 is supported"))),
        }
        let node = values.remove("node.id").ok_or_else(|| fail(format!("it has no node.id; {fix}")))?;
        let node_id = node
            .parse()
            .ok()
            .filter(|id: &i32| *id >= 0)
            .ok_or_else(|| fail(format!("node.id={node:?} is not a node id; {fix}")))?;
        let cluster_id =
            values.remove("cluster.id").ok_or_else(|| fail(format!("it has no cluster.id; {fix}")))?;
        let directory_id = match values.remove("directory.id") {
            None => None,
            Some(text) => Some(
                text.parse()
                    .map_err(|_| fail(format!("directory.id={text:?} is not a directory id; {fix}")))?,
            ),
        };
        Ok(Self { cluster_id, node_id, directory_id, other: values })
    }

    /// Serializes the properties as a version 1 file.
    pub fn format(&self) -> Vec<u8> {
        // Kafka writes the date on the second comment line. weir's first release wrote no second comment line, which is how
        // its log directories are recognized.
        let mut bytes = b"#\n#weir\n".to_vec();
        let mut writer = PropertiesWriter::new_with_encoding(&mut bytes, UTF_8);
        let mut line = |key: &str, value: &str| writer.write(key, value).expect("UTF-8 has every character");
        line("cluster.id", &self.cluster_id);
        if let Some(directory_id) = self.directory_id {
            line("directory.id", &directory_id.to_string());
        }
        line("node.id", &self.node_id.to_string());
        line("version", "1");
        for (key, value) in &self.other {
            line(key, value);
        }
        drop(writer);
        bytes
    }
}

impl LogDir {
    /// The `directory.id`, once `meta.properties` has been read or written.
    pub fn id(&self) -> Option<Uuid> {
        self.id.get().copied()
    }

    /// The content of `meta.properties`, `None` when the file is not there.
    ///
    /// # Errors
    /// [`StorageError::MetaProperties`] when it is empty or corrupt, [`StorageError::Io`].
    pub fn meta_properties(&self) -> Result<Option<MetaProperties>, StorageError> {
        let path = self.path.join(META_PROPERTIES);
        let Some(bytes) = self.disk.read_small(&path, SMALL_FILE_LIMIT_BYTES).context("read", &path)? else {
            return Ok(None);
        };
        let properties = MetaProperties::parse(&bytes, &path)?;
        self.note_id(&properties);
        Ok(Some(properties))
    }

    /// Replaces `meta.properties`, durably.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub fn write_meta_properties(&self, properties: &MetaProperties) -> Result<(), StorageError> {
        let path = self.path.join(META_PROPERTIES);
        for parent in self.path.canonicalize().context("resolve", &self.path)?.ancestors().skip(1) {
            // Not simulated: the first startup may have created these directories. One that cannot be synced is not its own.
            let _ = self.disk.sync_dir(parent);
        }
        // Not simulated: a directory that has records but no identity cannot be started.
        self.disk.replace(&path, &properties.format(), true).context("write", &path)?;
        self.note_id(properties);
        Ok(())
    }

    fn note_id(&self, properties: &MetaProperties) {
        if let Some(id) = properties.directory_id {
            self.id.get_or_init(|| id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn meta_properties_are_read_and_unknown_keys_kept() {
        let path = Path::new("/d/meta.properties");
        let text = "#\n#Mon Nov 30 03:44:00 UTC 2026\ncluster.id=4L6g3nShT-eMCtK--X86sw\nversion=1\nnode.id=3\n\
                    directory.id=e6wPmSq8Rw2x1Vw9a0bcDQ\nx\\ y=a\\=b\n";
        let parsed = MetaProperties::parse(text.as_bytes(), path).unwrap();
        assert_eq!((parsed.node_id, parsed.cluster_id.as_str()), (3, "4L6g3nShT-eMCtK--X86sw"));
        assert_eq!(parsed.directory_id.unwrap().to_string(), "e6wPmSq8Rw2x1Vw9a0bcDQ");
        assert_eq!(parsed.other.get("x y").map(String::as_str), Some("a=b"));
        assert_eq!(MetaProperties::parse(&parsed.format(), path).unwrap(), parsed);
        for written in ["cluster.id=z\\u00fcrich", "cluster.id=zürich"] {
            let parsed =
                MetaProperties::parse(format!("version=1\r\nnode.id=7 \r\n{written}").as_bytes(), path)
                    .unwrap();
            assert_eq!(parsed.format(), "#\n#weir\ncluster.id=zürich\nnode.id=7\nversion=1\n".as_bytes());
        }
        let old = MetaProperties::parse(b"version=1\nnode.id=7\ncluster.id=c\n", path).unwrap();
        assert_eq!((old.node_id, old.directory_id), (7, None));
        let of_zookeeper =
            MetaProperties::parse(b"version=0\nbroker.id=7\ncluster.id=c\n", path).unwrap_err();
        assert!(of_zookeeper.to_string().contains("ZooKeeper"), "{of_zookeeper}");
    }

    #[test]
    fn a_damaged_meta_properties_says_how_to_mend_it() {
        let path = Path::new("/d/meta.properties");
        for bytes in
            [&b""[..], b"#\n", b"\xff", b"a=\xc3", b"version=1\n", b"version=1\nnode.id=x\ncluster.id=c\n"]
        {
            let error = MetaProperties::parse(bytes, path).unwrap_err().to_string();
            assert!(error.contains("restore the file") && error.contains("/d/meta.properties"), "{error}");
        }
        assert!(MetaProperties::parse(b"version=9\n", path).unwrap_err().to_string().contains("unknown"));
    }
}
