//! The user names of signed OAuth tokens, against Kafka's validator.

use std::time::SystemTime;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair};
use serde_json::{Value, json};
use weir_net::sasl::oauthbearer::{KeySet, Message, Validator};

use crate::oracle::ask;

#[test]
#[ignore = "needs a JVM"]
fn tokens_get_the_names_that_kafka_gives_them() {
    let (random, now) = (SystemRandom::new(), SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() as i64);
    let document = EcdsaKeyPair::generate_pkcs8(&ES256, &random).unwrap();
    let pair = EcdsaKeyPair::from_pkcs8(&ES256, document.as_ref(), &random).unwrap();
    let (x, y) = pair.public_key().as_ref()[1..].split_at(32);
    let validator = Validator {
        subject_claim: "sub".into(),
        audiences: vec!["kafka".into()],
        issuer: Some("idp".into()),
        clock_skew_ms: 30_000,
        scope_claim: "scope".into(),
        ..Validator::default()
    };
    let spaces =
        ['\0', '\t', '\x1f', ' ', '\u{85}', '\u{a0}', '\u{2003}', '\u{2028}', '\u{3000}', '\u{feff}'];
    let names = spaces.into_iter().flat_map(|c| [format!("admin{c}"), format!("{c}admin"), c.to_string()]);
    let mut changes: Vec<(&str, Value)> = names.map(|name| ("sub", name.into())).collect();
    changes.extend([json!(now + 1200), json!(-1), json!("1"), json!(null)].map(|time| ("iat", time)));
    changes.extend([
        ("nbf", json!(now + 1200)),
        ("iss", json!("idp ")),
        ("aud", json!("Kafka")),
        ("use", json!("enc")),
    ]);
    changes.extend(
        [json!(["encrypt"]), json!(["verify"]), json!(["sign"]), json!([])].map(|it| ("key_ops", it)),
    );
    let scopes = json!([
        "",
        " ",
        "\u{a0}",
        "a a",
        ["a", "a"],
        ["a", "b", " a"],
        ["a", "A"],
        [""],
        [],
        [1],
        [null],
        1,
        {},
        null
    ]);
    changes.extend(scopes.as_array().unwrap().iter().map(|it| ("scope", it.clone())));
    for (name, value) in changes {
        let mut key =
            json!({"kty": "EC", "crv": "P-256", "kid": "k", "x": BASE64.encode(x), "y": BASE64.encode(y)});
        let mut claims = json!({"sub": "admin", "iss": "idp", "aud": "kafka", "iat": now, "exp": now + 3600});
        (if matches!(name, "use" | "key_ops") { &mut key } else { &mut claims })[name] = value.clone();
        let signed =
            [json!({"alg": "ES256", "kid": "k"}), claims].map(|it| BASE64.encode(it.to_string())).join(".");
        let token = &format!("{signed}.{}", BASE64.encode(pair.sign(&random, signed.as_bytes()).unwrap()));
        let keys = json!({"keys": [key]}).to_string();
        let own = KeySet::parse(keys.as_bytes()).unwrap();
        let weir = validator.validate(&Message { authorization_id: None, token }, Some(&own), now * 1000);
        let kafka = ask(&["token", &keys, token]);
        assert_eq!(weir.ok().map(|it| it.name), kafka.clone().ok(), "{name}={value}: {kafka:?}");
    }
}
