//! Tests of the remote store: its configuration, the `file://` store, retries, timeouts and concurrency limits.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;

use weir_testkit::eventually;

use super::config::redact_url;
use super::faulty::{self, Fault};
use super::*;

const LONG: Duration = Duration::from_secs(600);

pub(super) fn config(
    url: &str,
    options: &[(&str, &str)],
    env: &[(&str, &str)],
) -> Result<StoreConfig, ConfigError> {
    let map = |pairs: &[(&str, &str)]| -> BTreeMap<String, String> {
        pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
    };
    let env = map(env);
    StoreConfig::parse(url, &map(options), &|name| env.get(name).cloned())
}

pub(super) fn source_of(bytes: &[u8], position: u64, length: u64) -> Source {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes).unwrap();
    Source::file(Arc::new(file), position, length)
}

#[test]
fn a_file_url_names_a_decoded_absolute_directory() {
    let parsed = config(" file:///mnt/my%20tier/ ", &[], &[]).unwrap();
    assert_eq!((parsed.kind(), &*parsed.path), (StoreKind::File, Path::new("/mnt/my tier")));
    for url in ["file://mnt/tier", "file:///", "/mnt/tier", "ftp://host/x", "file:///a?b", "file:///a%00", ""]
    {
        assert!(config(url, &[], &[]).is_err(), "{url}");
    }
}

#[test]
fn a_store_that_is_compiled_out_names_its_feature() {
    let built =
        [cfg!(feature = "s3"), cfg!(feature = "azure"), cfg!(feature = "gcs"), cfg!(feature = "hdfs")];
    for (url, is_built) in ["s3://b", "az://c", "gs://b", "hdfs://n/d"].into_iter().zip(built) {
        match StoreKind::of_url(url) {
            Ok(kind) => assert!(is_built && url.starts_with(kind.scheme())),
            Err(error) => assert!(!is_built && error.to_string().contains("Cargo feature"), "{error}"),
        }
    }
}

#[test]
fn no_message_shows_the_secret_of_a_url() {
    for url in [
        "s3://id:hunter2@bucket/x",
        "s3://id:hun/ter2?hunter2@bucket",
        "az://c/x?sig=hunter2",
        "az://c/x?a=b@hunter2",
        "hdfs://u:hunter2@n:99999/x",
        "ftp://u:hunter2@h",
        "u:hunter2@h",
    ] {
        let error = config(url, &[], &[]).unwrap_err().to_string();
        assert!(!error.contains("hunter2"), "{error}");
    }
    assert_eq!(redact_url("s3://id:pw@bucket/x?sig=1"), "s3://[hidden]@bucket/x?[hidden]");
    assert_eq!(redact_url("s3://bucket/x"), "s3://bucket/x");
}

#[test]
fn seeded_text_never_panics_the_configuration() {
    let pieces = [
        "file://", "s3://", "hdfs://", "az://", "/", "a", "é", "@", ":", "?", "%2f", "%", "..", "\n", "=",
        "[", "1",
    ];
    let more = [
        "\nrequest.retries=",
        "\naws.secret.access.key=",
        "\nazure.connection.string=",
        "\ns3.endpoint.url=http://",
    ];
    let mut random = weir_testkit::rng();
    for _ in 0..5000 {
        let text: String =
            (0..random.usize(..9)).map(|_| random.choice([&pieces[..], &more].concat()).unwrap()).collect();
        fuzz_store_config(text.as_bytes());
    }
}

#[test]
fn the_manual_lists_every_option_and_variable() {
    let manual = include_str!("../../../../docs/reference/remote-stores.md");
    for name in options::OPTIONS.iter().flat_map(|option| [&[option.name], option.variables].concat()) {
        assert!(manual.contains(&format!("`{name}`")), "{name}");
    }
}

#[tokio::test]
async fn a_directory_stores_and_deletes_objects() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("a/b");
    let (store, _, budget) = faulty::open(&root, LONG, 0);
    assert_eq!(
        store.size("t-0/x").await.unwrap_err().kind(),
        ErrorKind::Unavailable,
        "the root may be unmounted"
    );
    store.upload(None, "t-0/x", source_of(b"0123456789", 2, 5)).await.unwrap();
    store.upload(None, "t-0/empty", Source::bytes(Vec::new())).await.unwrap();
    store.upload(None, "t-01/y", Source::bytes(vec![7; 200_000])).await.unwrap();
    assert_eq!(fs::read(root.join("t-0/x")).unwrap(), b"23456");
    assert_eq!(store.size("t-0/empty").await, Ok(0));

    fs::write(root.join("t-0/x.partial"), "left by a crash").unwrap();
    store.delete("t-0/x").await.unwrap();
    store.delete("t-0/x").await.unwrap();
    assert_eq!(fs::read_dir(root.join("t-0")).unwrap().count(), 1);
    let missing = store.size("t-0/x").await.unwrap_err();
    assert_eq!((missing.kind(), missing.key()), (ErrorKind::NotFound, "t-0/x"));

    store.delete_prefix("t-0/").await.unwrap();
    store.delete_prefix("t-0").await.unwrap();
    assert!(!root.join("t-0").exists());
    for key in ["", "/", "..", "t-01/..", "/t-01"] {
        assert!(store.delete_prefix(key).await.is_err(), "{key}");
    }
    assert_eq!(fs::read(root.join("t-01/y")).unwrap(), vec![7; 200_000]);
    eventually("the budget is released", || budget.used() == 0).await;
}

#[tokio::test]
async fn the_longest_topic_names_get_directories_of_their_own() {
    let dir = tempfile::tempdir().unwrap();
    let (store, ..) = faulty::open(dir.path(), LONG, 0);
    let prefix = |partition: usize| format!("tier/{}-{partition}-UyOmXdhNQm-dAlMjFnnRfA", "t".repeat(249));
    for partition in 0..2 {
        store
            .upload(None, &format!("{}/x", prefix(partition)), Source::bytes(vec![0; partition]))
            .await
            .unwrap();
    }
    store.delete_prefix(&prefix(0)).await.unwrap();
    assert_eq!(store.size(&format!("{}/x", prefix(1))).await, Ok(1));
    assert_eq!(fs::read_dir(dir.path().join("tier")).unwrap().count(), 1);
}

#[tokio::test]
async fn borrowed_slots_upload_beside_the_reserved_ones_while_the_pool_has_memory() {
    let dir = tempfile::tempdir().unwrap();
    let (store, faults, _) = faulty::open(dir.path(), LONG, 0);
    faults.set(|key| (key == "stall").then_some(Fault::Stall));
    let stall = |store: Store| async move { store.upload(None, "stall", Source::bytes("abc")).await };
    let _stalled: tokio::task::JoinSet<_> = (0..4).map(|_| stall(store.clone())).collect();
    eventually("the reserved uploads have started", || {
        faults.requests() == StoreKind::File.reserved_uploads() as u64
    })
    .await;
    let pool = Budget::root("pool", 3 * StoreKind::File.upload_slot_bytes() + 1);
    let slots: Vec<_> = std::iter::from_fn(|| store.borrow_upload_slot(&pool)).collect();
    assert_eq!(slots.len(), 3);
    for slot in slots.iter().chain(&slots) {
        store.upload(Some(slot), "x", Source::bytes("abc")).await.unwrap();
    }
    drop(slots);
    eventually("the pool is released", || pool.used() == 0).await;
}

#[tokio::test]
async fn a_short_source_leaves_no_object() {
    let dir = tempfile::tempdir().unwrap();
    let (store, ..) = faulty::open(dir.path(), LONG, 3);
    let error = store.upload(None, "x", source_of(b"abc", 0, 4)).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "remote object x hit a local disk error: its source ends after 3 of 4 bytes"
    );
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn only_an_unavailable_store_is_retried_and_not_forever() {
    let dir = tempfile::tempdir().unwrap();
    let (store, faults, _) = faulty::open(dir.path(), LONG, 2);
    assert_eq!(store.size("x").await.unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(faults.requests(), 1);
    faults.set(|_| Some(Fault::Unavailable));
    assert!(store.size("x").await.unwrap_err().is_transient());
    assert_eq!(faults.requests(), 4);
    let mut script = vec![Fault::Unavailable; 2];
    faults.set(move |_| script.pop());
    store.upload(None, "x", Source::bytes("abc")).await.unwrap();
}

#[tokio::test]
async fn a_stall_or_a_panic_fails_one_request() {
    let dir = tempfile::tempdir().unwrap();
    let (store, faults, budget) = faulty::open(dir.path(), Duration::from_millis(100), 0);
    faults.set(|key| Some(if key == "stall" { Fault::Stall } else { Fault::Panic }));
    assert!(store.size("stall").await.unwrap_err().to_string().contains("no progress for 100 ms"));
    assert!(store.size("panic").await.unwrap_err().is_transient());
    assert_eq!(budget.used(), 0);
}

#[tokio::test]
async fn stalled_uploads_and_downloads_do_not_hold_each_other_up() {
    let dir = tempfile::tempdir().unwrap();
    let (store, faults, budget) = faulty::open(dir.path(), LONG, 0);
    faults.set(|key| (key == "stall").then_some(Fault::Stall));
    let limits = StoreKind::File.limits();
    for is_upload in [true, false] {
        let request = |key: &'static str, is_upload: bool| {
            let store = store.clone();
            async move {
                if is_upload {
                    store.upload(None, key, Source::bytes("abc")).await
                } else {
                    store.size(key).await.map(drop)
                }
            }
        };
        fs::write(dir.path().join("x"), "abc").unwrap();
        let stalled: tokio::task::JoinSet<_> = (0..20).map(|_| request("stall", is_upload)).collect();
        let all_slots = if is_upload {
            limits.uploads as u64 * limits.upload_bytes
        } else {
            limits.downloads as u64 * limits.download_bytes
        };
        eventually("all slots are leased", || budget.used() == all_slots).await;
        request("x", !is_upload).await.unwrap();
        drop(stalled);
        eventually("the budget is released", || budget.used() == 0).await;
    }
}
