//! Options and credentials of the cloud stores, and their requests as a scripted server on loopback sees them.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};

use weir_budget::Budget;

use crate::store::tests::{config, source_of};
use crate::store::{ErrorKind, Store, StoreConfig};

const SECRET: &str = "c2VjcmV0LXNlY3JldC1zZWNyZXQ=";

fn open(config: &StoreConfig) -> Result<Store, String> {
    Store::open(config, Budget::root("remote", config.kind().reserve_bytes()))
        .map_err(|error| error.to_string())
}

/// Starts a test HTTP server that gives one response to each connection. Returns its URL, and the header and the body of
/// each request.
fn serve(responses: Vec<String>) -> (String, Receiver<(String, Vec<u8>)>) {
    let (listener, (sender, requests)) = (TcpListener::bind("127.0.0.1:0").unwrap(), channel());
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for response in responses {
            let (mut reader, mut head) = (BufReader::new(listener.accept().unwrap().0), String::new());
            while reader.read_line(&mut head).unwrap() > 2 {}
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let mut body = vec![0; length.unwrap_or(0)];
            reader.read_exact(&mut body).unwrap();
            let _ = sender.send((head, body));
            let _ = reader.into_inner().write_all(response.as_bytes());
        }
    });
    (url, requests)
}

fn response(status: &str, headers: &str, body: &str) -> String {
    let common = "connection: close\r\netag: \"1\"\r\nlast-modified: Tue, 15 Nov 1994 12:45:26 GMT";
    format!("HTTP/1.1 {status}\r\n{common}\r\n{headers}content-length: {}\r\n\r\n{body}", body.len())
}

/// An S3, an Azure and a GCS store at `endpoint`, with static credentials.
fn stores(endpoint: &str) -> [Store; 3] {
    let key = r#"{"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true}"#;
    let sas = format!("sv=1&sig={SECRET}");
    let s3 = [("s3.endpoint.url", endpoint), ("aws.access.key.id", "id"), ("aws.secret.access.key", SECRET)];
    let azure = [("azure.endpoint.url", endpoint), ("azure.account.name", "weir"), ("azure.sas.token", &sas)];
    let gcs = [("gcs.endpoint.url", endpoint), ("gcs.credentials.json", key)];
    [("s3://tier/p", &s3[..]), ("az://tier/p", &azure), ("gs://tier/p", &gcs)].map(|(url, options)| {
        open(&config(url, &[options, &[("request.retries", "0")]].concat(), &[]).unwrap()).unwrap()
    })
}

#[test]
fn options_are_checked_and_a_wrong_one_gets_advice() {
    for (name, value, expected) in [
        ("s3.regoin", "x", "did you mean rsm.config.s3.region?"),
        ("AWS_ACCESS_KEY_ID", "x", "did you mean rsm.config.aws.access.key.id?"),
        ("storage.s3.bucket.name", "x", "put the location into remote.log.storage.url"),
        ("encryption.enabled", "true", "is not an option of s3:// stores"),
        ("hdfs.user", "x", "is not an option of s3:// stores"),
        ("s3.storage.class", "GLACIER", "cannot be read until they are restored"),
        ("storage.s3.storage.class", "deep_archive", "cannot be read until they are restored"),
        ("request.retries", "21", "must be a number from 0 to 20"),
        ("s3.path.style.access.enabled", "yes", "must be true or false"),
        ("s3.endpoint.url", "http://user:hunter2@127.0.0.1", "without a user, password or query"),
        ("aws.session.token", "a\nhunter2", "control characters"),
    ] {
        let error = config("s3://tier", &[(name, value)], &[]).unwrap_err().to_string();
        assert!(error.contains(name) && error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
    assert!(config("s3://tier", &[("s3.region", "a"), ("storage.s3.region", "b")], &[]).is_err());
    assert!(config("s3://minio:9000/tier", &[], &[]).unwrap_err().to_string().contains("must name a bucket"));
}

#[test]
fn options_come_before_the_environment_and_credentials_are_not_mixed() {
    let env = [("AWS_REGION", "env"), ("AWS_ACCESS_KEY_ID", "env"), ("AWS_SESSION_TOKEN", SECRET)];
    let from_env = config("s3://tier", &[("storage.s3.region", "option")], &env).unwrap();
    assert_eq!(
        (from_env.get("s3.region"), from_env.get("aws.session.token")),
        (Some("option"), Some(SECRET))
    );
    assert_eq!(format!("{from_env:?}"), "StoreConfig(s3://tier/)");
    let own = config("s3://tier", &[("aws.access.key.id", "option")], &env).unwrap();
    assert_eq!((own.get("s3.region"), own.get("aws.session.token")), (Some("env"), None));
}

#[test]
fn a_store_without_complete_credentials_is_not_opened() {
    let (endpoint, _) = serve(Vec::new());
    let (s3, azure) = (("s3.endpoint.url", &*endpoint), ("azure.endpoint.url", &*endpoint));
    for (url, options, expected) in [
        ("s3://tier", &[s3][..], "no credentials"),
        ("s3://tier", &[s3, ("aws.session.token", "x")], "no credentials"),
        ("s3://tier", &[s3, ("aws.access.key.id", "x")], "must be set together"),
        ("s3://tier", &[s3, ("aws.role.arn", "x")], "must be set together"),
        ("az://tier", &[azure, ("azure.account.name", "weir"), ("azure.client.id", "x")], "no credentials"),
        ("az://tier", &[azure, ("azure.account.name", "weir"), ("azure.client.secret", "x")], "cannot open"),
        ("gs://tier", &[("gcs.endpoint.url", &endpoint)], "no credentials"),
    ] {
        let error = open(&config(url, options, &[]).unwrap()).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn an_upload_sends_the_bytes_of_its_file_in_one_request() {
    let (endpoint, requests) = serve(vec![response("200 OK", "", ""); 6]);
    let bytes: Vec<u8> = (0..251).cycle().take(3 << 20).collect();
    for store in stores(&endpoint) {
        for length in [(2 << 20) + 5, 0] {
            store.upload(None, "x", source_of(&bytes, 7, length)).await.unwrap();
            let (head, body) = requests.recv().unwrap();
            assert!(head.starts_with("PUT /tier/p") && head.contains("content-length"), "{head}");
            assert!(body == bytes[7..7 + length as usize], "{store:?}");
        }
    }
}

/// Compatible stores and proxies may lack the batch endpoints.
#[tokio::test]
async fn a_deletion_on_s3_and_gcs_is_a_plain_request() {
    let (endpoint, requests) = serve(vec![response("204 No Content", "", ""); 2]);
    let [s3, _, gcs] = stores(&endpoint);
    for store in [s3, gcs] {
        store.delete("x").await.unwrap();
        let (head, _) = requests.recv().unwrap();
        assert!(head.starts_with("DELETE /tier/p"), "{head}");
    }
}

#[tokio::test]
async fn a_connection_string_with_a_signature_needs_no_account_name() {
    let (endpoint, requests) = serve(vec![response("200 OK", "", "")]);
    let text = format!("BlobEndpoint={endpoint}/;SharedAccessSignature=sv=1&sig=abc");
    let store = open(&config("az://tier/p", &[("azure.connection.string", &text)], &[]).unwrap()).unwrap();
    store.size("x").await.unwrap();
    let (head, _) = requests.recv().unwrap();
    assert!(head.starts_with("HEAD /tier/p/x?") && head.contains("sig=abc"), "{head}");
}

#[test]
fn a_token_service_needs_https_except_on_loopback() {
    let s3 = [("aws.role.arn", "role"), ("aws.web.identity.token.file", "/no/token")];
    let keys = [("aws.access.key.id", "id"), ("aws.secret.access.key", SECRET)];
    let azure = [
        ("azure.account.name", "weir"),
        ("azure.tenant.id", "tenant"),
        ("azure.client.id", "id"),
        ("azure.client.secret", SECRET),
    ];
    // Opening a store sends no request.
    for (service, is_safe) in [
        ("login.invalid", true),
        ("https://login.invalid", true),
        ("http://localhost:1", true),
        ("http://127.0.0.1:1", true),
        ("http://[::1]:1", true),
        ("http://login.invalid", false),
        ("HTTP://127.0.0.1.invalid", false),
    ] {
        let env = [("AWS_ENDPOINT_URL_STS", service), ("AZURE_AUTHORITY_HOST", service)];
        for (url, options, is_used) in
            [("s3://tier", &s3[..], true), ("az://tier", &azure, true), ("s3://tier", &keys, false)]
        {
            let endpoint = if url == "s3://tier" { "s3.endpoint.url" } else { "azure.endpoint.url" };
            let options = [options, &[(endpoint, "http://127.0.0.1:1")]].concat();
            let error = open(&config(url, &options, &env).unwrap()).err().map(|it| it.to_string());
            assert_eq!(error.is_some(), is_used && !is_safe, "{url} {service}: {error:?}");
            assert!(error.is_none_or(|it| it.contains("must be an https:// URL")));
        }
    }
    let bare = config("az://tier", &azure, &[("AZURE_AUTHORITY_HOST", "login.invalid")]).unwrap();
    assert_eq!(bare.get("azure.authority.host"), Some("https://login.invalid"));
}

#[tokio::test]
async fn tokens_are_requested_from_the_configured_service() {
    let (endpoint, _) = serve(Vec::new());
    let (service, requests) = serve(vec![response("400 Bad Request", "", ""); 2]);
    let token = tempfile::NamedTempFile::new().unwrap();
    let s3 = [
        ("s3.endpoint.url", &*endpoint),
        ("aws.sts.endpoint.url", &service),
        ("aws.role.arn", "role"),
        ("aws.web.identity.token.file", token.path().to_str().unwrap()),
        ("request.retries", "0"),
    ];
    let azure = [
        ("azure.endpoint.url", &*endpoint),
        ("azure.authority.host", &service),
        ("azure.tenant.id", "tenant"),
        ("azure.client.id", "id"),
        ("azure.client.secret", SECRET),
        ("request.retries", "0"),
    ];
    for (url, options, expected) in
        [("s3://tier", &s3[..], "AssumeRoleWithWebIdentity"), ("az://tier", &azure, "POST /tenant/oauth2")]
    {
        open(&config(url, options, &[]).unwrap()).unwrap().size("x").await.unwrap_err();
        let (head, body) = requests.try_recv().unwrap();
        assert!(format!("{head}{}", String::from_utf8_lossy(&body)).contains(expected), "{head}");
    }
}

#[tokio::test]
async fn responses_are_classified_and_no_error_shows_a_secret() {
    let range = |total: u64| format!("content-range: bytes 0-3/{total}\r\n");
    let cut = response("206 Partial Content", &range(10), "abcd").replace("abcd", "ab");
    let script = [
        (response("206 Partial Content", &range(10), "abcd"), None),
        (response("206 Partial Content", &range(9), "abcd"), Some(ErrorKind::Corrupt)),
        (response("206 Partial Content", &range(10), "abcde"), Some(ErrorKind::Unavailable)),
        (cut, Some(ErrorKind::Unavailable)),
        (response("200 OK", "", "0123456789"), Some(ErrorKind::Unavailable)),
        (response("404 Not Found", "", "<Code>NoSuchKey</Code>"), Some(ErrorKind::NotFound)),
        (response("404 Not Found", "", "<Code>NoSuchBucket</Code>"), Some(ErrorKind::Unavailable)),
        (response("403 Forbidden", "", &format!("<Sent>{SECRET}</Sent>")), Some(ErrorKind::Unavailable)),
        (response("403 Forbidden", "", "<Code>InvalidObjectState</Code>"), Some(ErrorKind::Archived)),
        (response("409 Conflict", "", "<Code>BlobArchived</Code>"), Some(ErrorKind::Archived)),
        (response("400 Bad Request", "", &"x".repeat(1 << 20)), Some(ErrorKind::Unavailable)),
        (String::new(), Some(ErrorKind::Unavailable)),
    ];
    let (endpoint, _requests) =
        serve(script.iter().cycle().take(2 * script.len()).map(|it| it.0.clone()).collect());
    let dir = tempfile::tempdir().unwrap();
    for store in &stores(&endpoint)[..2] {
        for (_, expected) in &script {
            let error = store.fetch("x", 0..4, 10, dir.path().into()).await.err();
            assert_eq!(error.as_ref().map(|error| error.kind()), *expected, "{error:?}");
            let text = format!("{error:?}");
            assert!(!text.contains(SECRET.trim_end_matches('=')) && text.len() < 600, "{text}");
        }
    }
}

#[cfg(feature = "s3")]
#[test]
fn an_endpoint_for_container_credentials_is_used_or_refused() {
    let with = |suffixes: &[&str]| {
        let env = |name: &str| suffixes.iter().any(|it| name.ends_with(it)).then(|| "value".to_owned());
        super::clients::container_credentials(env).map(|settings| settings.len())
    };
    assert_eq!(
        [with(&[]), with(&["RELATIVE_URI"]), with(&["FULL_URI", "TOKEN_FILE"])],
        [Ok(0), Ok(1), Ok(2)]
    );
    assert!(with(&["FULL_URI"]).unwrap_err().contains("needs AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"));
}
