//! References to config providers in dynamic configs: their limits, their failures, and that no provided text is shown.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use weir_metadata::properties::{
    BrokerConfig, ConfigMap, ConfigProvider, ConfigProviders, Describe, OpenProviders, PropertySet,
    Reference, Scope, WantedKeys, describe_broker, describe_broker_defaults, describe_topic, keys,
    properties, validate_broker_configs,
};

/// A config provider that serves the values that a test stores in it.
#[derive(Clone, Default)]
struct Vault(Arc<Mutex<BTreeMap<String, String>>>);

impl ConfigProviders for Vault {
    fn open(&self, wanted: &WantedKeys, _: &PropertySet, _: bool) -> OpenProviders {
        wanted
            .keys()
            .map(|name| (name.clone(), Ok(Box::new(self.clone()) as Box<dyn ConfigProvider>)))
            .collect()
    }
}

impl ConfigProvider for Vault {
    fn get(&self, reference: &Reference<'_>) -> Result<String, String> {
        self.0.lock().unwrap().get(reference.key).cloned().ok_or_else(|| "no such key".to_owned())
    }
}

impl Vault {
    fn put(&self, key: &str, value: &str) {
        self.0.lock().unwrap().insert(key.to_owned(), value.to_owned());
    }

    fn broker(&self, file: &str) -> BrokerConfig {
        let file = format!("config.providers=v\nconfig.providers.v.class=Vault\n{file}");
        let loaded = BrokerConfig::from_properties(&PropertySet::parse(file.as_bytes()).unwrap()).unwrap();
        loaded.config.with_providers(Arc::new(self.clone()))
    }
}

fn map(pairs: &[(&str, &str)]) -> ConfigMap {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

/// Builds dynamic configs that set `name` to `text` and repeat the file's config provider `v`.
fn declared(name: &str, text: &str) -> ConfigMap {
    map(&[("config.providers", "v"), ("config.providers.v.class", "Vault"), (name, text)])
}

#[test]
fn a_reference_that_fails_keeps_the_value_in_effect() {
    let (vault, none) = (Vault::default(), ConfigMap::new());
    let configs = declared("log.retention.ms", "${v:ms}");
    vault.put("ms", "-1");
    let (mut config, notes) = vault.broker("").with_dynamic(&configs, &none);
    assert_eq!((config.topic_defaults().retention_ms, notes), (-1, vec![]));
    vault.put("ms", "soon");
    for _ in 0..2 {
        let (next, notes) = config.with_dynamic(&configs, &none);
        assert_eq!(next.topic_defaults().retention_ms, -1);
        assert!(notes[0].text.contains("keeping the previous value"), "{notes:?}");
        config = next;
        vault.0.lock().unwrap().clear();
    }
    let undeclared = map(&[("log.retention.ms", "${other:ms}")]);
    let (next, _) = config.with_dynamic(&undeclared, &none);
    assert_eq!((next.topic_defaults().retention_ms, next.unresolved_dynamic().count()), (-1, 1));
    let (next, _) = config.with_dynamic(&configs, &map(&[("log.retention.ms", "7")]));
    assert_eq!(next.unresolved_dynamic().count(), 0);
    // Add a second config provider reference, whose 1 MiB value uses up the limit on the total size of resolved values.
    vault.put("all", &"x".repeat(1 << 20));
    let crowded =
        configs.update("errors.deadletterqueue.topic.name.prefix".to_owned(), "${v:all}".to_owned());
    assert_eq!(config.with_dynamic(&crowded, &none).0.topic_defaults().retention_ms, -1);
    vault.put("ms", "5");
    assert_eq!(config.with_dynamic(&configs, &none).0.topic_defaults().retention_ms, 5);
}

#[test]
fn references_are_limited_in_number_and_size() {
    let vault = Vault::default();
    vault.put("byte", "x");
    vault.put("half", &"x".repeat(1 << 19));
    let check = |text: String| {
        let configs = declared("errors.deadletterqueue.topic.name.prefix", &text);
        validate_broker_configs(&vault.broker(""), &configs, false).map_err(|error| error.to_string())
    };
    assert_eq!((check("${v:byte}".repeat(256)), check("${v:half}".repeat(2))), (Ok(()), Ok(())));
    assert!(check("${v:byte}".repeat(257)).unwrap_err().contains("at most 256 references"));
    assert!(check("${v:half}${v:half}${v:byte}".to_owned()).unwrap_err().contains("at most 1048576 bytes"));
}

#[test]
fn only_free_text_may_refer_to_a_provider_of_the_file() {
    let vault = Vault::default();
    vault.put("five", "5");
    let broker = vault.broker("");
    let check = |name| validate_broker_configs(&broker, &map(&[(name, "${v:five}")]), true);
    check("errors.deadletterqueue.topic.name.prefix").unwrap();
    assert!(check("log.retention.ms").unwrap_err().to_string().contains("of the same resource"));
}

#[test]
fn only_the_file_declares_and_configures_providers() {
    let vault = Vault::default();
    vault.put("pin", "4711");
    let broker = vault.broker("config.providers.v.param.allowed.paths=/a");
    let own = map(&[
        ("config.providers", "own"),
        ("config.providers.own.class", "Vault"),
        ("log.retention.bytes", "${own:pin}"),
        ("errors.deadletterqueue.topic.name.prefix", "${own:pin}"),
    ]);
    for configs in [&own, &declared("config.providers.v.param.allowed.paths", "/")] {
        let error = validate_broker_configs(&broker, configs, true).unwrap_err().to_string();
        assert!(error.contains("Cannot declare or configure"), "{error}");
    }
    // A controller stores what a broker would refuse.
    let (stored, _) = broker.with_dynamic(&ConfigMap::new(), &own);
    assert_eq!((stored.topic_defaults().retention_bytes, stored.unresolved_dynamic().count()), (-1, 2));
}

#[test]
fn stored_values_that_kafka_ignores_do_not_apply() {
    let broker = Vault::default().broker("dynamic.config.ignore=listener.name.b.ssl.keystore.location");
    let all = map(&[("cordoned.log.dirs", "*"), ("listener.name.a.ssl.keystore.location", "/all")]);
    let own = map(&[("ssl.keystore.location", "/bare"), ("listener.name.b.ssl.keystore.location", "/b")]);
    let (config, notes) = broker.with_dynamic(&all, &own);
    assert_eq!((notes.len(), config.get(keys::CORDONED_LOG_DIRS)), (4, vec![]), "{notes:?}");
    assert_eq!(["A", "B"].map(|it| config.listener_setting(it, None, "ssl.keystore.location")), [None, None]);
}

#[test]
fn provided_text_is_never_shown() {
    for seed in weir_testkit::seeds(8) {
        let mut rng = weir_testkit::Rng::with_seed(seed);
        let parts = (0..rng.usize(1..4)).map(|_| {
            let separator = [",", ":", "=", " ", "\n", "\"", ":5,"][rng.usize(..7)];
            format!("canary{}{separator}", rng.u8(..))
        });
        let secret: String = parts.collect();
        let vault = Vault::default();
        vault.put("secret", &secret);
        let (broker, wanted) = (vault.broker(""), Describe { synonyms: true, ..Describe::default() });
        for row in properties().iter().filter(|row| row.scope == Scope::Broker && !row.is_read_only()) {
            let configs = declared(row.name, "${v:secret}");
            let errors = [false, true].map(|is_own| validate_broker_configs(&broker, &configs, is_own));
            let (config, notes) = broker.with_dynamic(&configs, &configs);
            let names = [row.name.to_owned()];
            let described = (
                describe_broker(&config, &Describe { names: Some(&names), ..wanted }),
                describe_broker_defaults(&config, &wanted),
                describe_topic(&config, &ConfigMap::new(), &wanted),
            );
            let warning = config.why_without_effect(Scope::Broker, row.name, "");
            let shown = format!("{errors:?} {notes:?} {described:?} {warning:?} {config:?}");
            assert!(!shown.contains("canary"), "{}: {errors:?} {notes:?}", row.name);
        }
    }
}
