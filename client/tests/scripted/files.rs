//! Properties files, as cloud providers prescribe them and as editors save them.

use weir_client::{
    Admin, ClientConfig, Consumer, ConsumerConfig, OAuthToken, Producer, ProducerConfig, Result,
};
use weir_protocol::messages::*;

use crate::broker::Cluster;

const PLAIN: &str =
    "sasl.mechanism=PLAIN\nsasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required";
const CONNECTION_STRING: &str = "Endpoint=sb://ns.invalid/;SharedAccessKeyName=Root;SharedAccessKey=abc+/=";

/// A broker that accepts every login.
fn cluster() -> Cluster {
    let cluster = Cluster::start(1);
    cluster.advertise(ApiKey::SaslHandshake, 1..=1);
    cluster.advertise(ApiKey::SaslAuthenticate, 1..=1);
    cluster.intercept(ApiKey::SaslHandshake, |request| request.respond(&SaslHandshakeResponse::default()));
    cluster
        .intercept(ApiKey::SaslAuthenticate, |request| request.respond(&SaslAuthenticateResponse::default()));
    cluster
}

fn logins(cluster: &Cluster) -> Vec<String> {
    let requests =
        cluster.take_requests().into_iter().filter(|request| request.key == ApiKey::SaslAuthenticate);
    requests
        .map(|request| String::from_utf8(request.decode::<SaslAuthenticateRequest>().auth_bytes).unwrap())
        .collect()
}

fn file(content: impl AsRef<[u8]>) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, content).unwrap();
    file
}

fn load(content: impl AsRef<[u8]>) -> Result<ClientConfig> {
    ClientConfig::default().load(file(content)).cloned()
}

#[tokio::test]
async fn every_client_logs_in_with_the_files_of_confluent_cloud_and_event_hubs() {
    let cluster = cluster();
    let (key, hub) = ("\0KEY\0s/e+c".to_owned(), format!("\0$ConnectionString\0{CONNECTION_STRING}"));
    for (properties, login) in [
        (
            format!(
                "{PLAIN} \\\n  username='KEY' password='s/e+c';\nclient.dns.lookup=use_all_dns_ips\nsession.timeout.ms=45000\n\
                 acks=all\nschema.registry.ssl.truststore.location=x\nbasic.auth.user.info=a:b\nkey.serializer=a.B\n"
            ),
            &key,
        ),
        ("sasl.mechanisms=PLAIN\nsasl.username=KEY\nsasl.password=s/e+c\nlinger.ms=0.5\n".to_owned(), &key),
        (
            format!(
                "{PLAIN} username=\"$ConnectionString\" password=\"{CONNECTION_STRING}\";\nconnections.max.idle.ms=180000\n\
                 group.id=$Default\nmax.request.size=1046528\n"
            ),
            &hub,
        ),
        (
            format!(
                "sasl.mechanism=PLAIN\nsasl.username=$ConnectionString\nsasl.password={CONNECTION_STRING}\nsocket.keepalive.enable=true"
            ),
            &hub,
        ),
    ] {
        let text = format!(
            "bootstrap.servers={}\n# A comment\nsecurity.protocol=SASL_PLAINTEXT\n{properties}",
            cluster.bootstrap()
        );
        for file in [file(&text), file(format!("\u{feff}{}", text.replace('\n', "\r\n")))] {
            Admin::connect(ClientConfig::default().load(&file).unwrap().clone()).await.unwrap();
            Consumer::connect(ConsumerConfig::default().load(&file).unwrap().clone()).await.unwrap();
            Producer::connect(ProducerConfig::default().load(&file).unwrap().clone()).await.unwrap();
            assert_eq!(logins(&cluster), [&**login; 3], "{text}");
        }
    }
}

#[tokio::test]
async fn the_files_of_msk_name_the_missing_token_and_work_with_one() {
    let cluster = cluster();
    let common = format!("bootstrap.servers={}\nsecurity.protocol=SASL_PLAINTEXT\n", cluster.bootstrap());
    for properties in [
        "sasl.mechanism=AWS_MSK_IAM",
        "sasl.mechanism=AWS_MSK_IAM\nsasl.client.callback.handler.class=software.amazon.msk.auth.iam.IAMClientCallbackHandler",
        "sasl.mechanism=OAUTHBEARER\nsasl.login.callback.handler.class=software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler",
    ] {
        let config = load(format!("{common}{properties}")).unwrap();
        let error = Admin::connect(config.clone()).await.unwrap_err();
        assert!(error.to_string().contains("needs a token from an AWS signer"), "{error}");
        let token = || async { Ok::<_, String>(OAuthToken::new("signed")) };
        Admin::connect(config.oauth_token_callback(token)).await.unwrap();
    }
    let token = file("signed\n");
    let advised = format!(
        "{common}sasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url=file:{}",
        token.path().display()
    );
    Admin::connect(load(advised).unwrap()).await.unwrap();
    assert_eq!(logins(&cluster), ["n,,\x01auth=Bearer signed\x01\x01"; 4]);
}

#[test]
fn a_file_that_cannot_be_used_names_the_cause_and_changes_nothing() {
    for (content, cause) in [
        (&b"client.id=a\nsasl.password=canary\\u12"[..], "line 2"),
        (b"a\0=\0", "plain text"),
        (b"client.id=a\nssl.nonsense=canary", "ssl.nonsense"),
        (b"config.providers=file", "config.providers"),
        (b"client.id=a\nrequest.timeout.ms=soon", "request.timeout.ms"),
        (&[b'#'; (1 << 20) + 1], "1 MiB"),
    ] {
        let mut config = ClientConfig::default();
        let error = config.load(file(content)).unwrap_err().to_string();
        assert!(error.contains(cause) && !error.contains("canary"), "{error}");
        assert_eq!(format!("{config:?}"), format!("{:?}", ClientConfig::default()));
    }
    assert!(
        ClientConfig::default()
            .load("absent.properties")
            .unwrap_err()
            .to_string()
            .contains("absent.properties")
    );
    load("request.timeout.ms=soon\nrequest.timeout.ms=5").unwrap();
}

#[test]
fn a_directory_of_authorities_needs_hashed_names_and_has_a_limit() {
    let directory = tempfile::tempdir().unwrap();
    let error = || {
        let text = format!(
            "bootstrap.servers=127.0.0.1\nsecurity.protocol=SSL\nssl.ca.location={}",
            directory.path().display()
        );
        Admin::connect_lazy(load(text).unwrap()).unwrap_err().to_string()
    };
    std::fs::write(directory.path().join("ca.pem"), "unused").unwrap();
    assert!(error().contains("openssl rehash"), "{}", error());
    (0..4).for_each(|index| {
        std::fs::write(directory.path().join(format!("5ad8a5d6.{index}")), vec![b'x'; 1 << 20]).unwrap()
    });
    assert!(error().contains("4 MiB"), "{}", error());
}

/// Linux lists a socket's timer in `/proc/net/tcp`: its kind, which is 2 for keepalive, and the hundredths of a second left.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn keepalive_probes_begin_within_a_minute_unless_they_are_turned_off() {
    for is_enabled in [true, false] {
        let cluster = Cluster::start(1);
        let _admin = Admin::connect(ClientConfig::new(cluster.bootstrap()).socket_keepalive(is_enabled))
            .await
            .unwrap();
        let peer = format!("0100007F:{:04X}", cluster.state(|state| state.brokers[0].address.port()));
        let is_as_set = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [_, _, remote, "01", _, timer, ..] if remote == peer => match timer.split_once(':') {
                Some(("02", left)) => is_enabled && u64::from_str_radix(left, 16).unwrap() <= 6000,
                other => !is_enabled && matches!(other, Some(("00", _))),
            },
            _ => false,
        };
        crate::broker::wait_until("the timer is as set", || {
            std::fs::read_to_string("/proc/net/tcp").unwrap().lines().any(is_as_set)
        })
        .await;
    }
}
