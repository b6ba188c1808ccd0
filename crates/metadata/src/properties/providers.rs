//! The interface to config providers, and the resolution of the references in dynamic configs through it.

use std::cell::{Cell, OnceCell};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::RefUnwindSafe;

use super::file::{Origin, PropertySet};
use super::secrets::{Reference, references};
use super::{ConfigMap, keys};

/// The prefix of all properties that declare config providers.
pub(super) const PROVIDERS: &str = keys::CONFIG_PROVIDERS.name;
/// The maximum number of config provider references in all dynamic configs of a broker together.
const MAX_REFERENCES: usize = 256;
/// The maximum total size in bytes of the values to which config provider references resolve.
const MAX_PROVIDED_BYTES: usize = 1 << 20;

/// For each config provider by name, and each of its paths, the keys that references name.
pub type WantedKeys = BTreeMap<String, BTreeMap<String, BTreeSet<String>>>;
/// Each config provider by name, or the reason why it cannot be created.
pub type OpenProviders = BTreeMap<String, Result<Box<dyn ConfigProvider>, String>>;

/// Creates config providers. All I/O for references is behind this interface.
pub trait ConfigProviders: Send + Sync + RefUnwindSafe {
    /// Creates each provider of `wanted`, as `config.providers.<name>.*` in `settings` declare it. A provider is asked only
    /// for its keys in `wanted`, so this call may read them all, and may block. With `is_dynamic`, the providers serve dynamic
    /// configs, which clients write.
    fn open(&self, wanted: &WantedKeys, settings: &PropertySet, is_dynamic: bool) -> OpenProviders;

    /// Whether a provider of this class runs in a child JVM.
    fn needs_jvm(&self, _class: &str) -> bool {
        false
    }
}

/// A config provider, which resolves references in property values. It is dropped once a set of properties is resolved.
pub trait ConfigProvider {
    /// The present value of `reference`. It may block.
    ///
    /// # Errors
    /// Why the reference cannot be resolved. The text reaches clients and the log, so it must contain no
    /// value.
    fn get(&self, reference: &Reference<'_>) -> Result<String, String>;
}

/// Whether `configs` by themselves declare the config provider: they list it in `config.providers` and set its class.
pub(super) fn is_declared_in(configs: &ConfigMap, provider: &str) -> bool {
    configs.get(PROVIDERS).is_some_and(|names| is_listed(names, provider))
        && configs.contains_key(&class_property(provider))
}

fn is_listed(names: &str, provider: &str) -> bool {
    names.split(',').any(|name| name.trim() == provider)
}

fn class_property(provider: &str) -> String {
    format!("{PROVIDERS}.{provider}.class")
}

/// The names in `configs` that declare or configure a provider otherwise than the file does. Kafka's nodes need a provider among
/// the dynamic configs for a value that is not free text, so those may repeat the file.
pub(super) fn redeclared<'a>(written: &PropertySet, configs: &'a ConfigMap) -> Vec<&'a str> {
    let repeats = |name: &str, value: &str| {
        written.get(name).is_some_and(|it| match name {
            PROVIDERS => value
                .split(',')
                .all(|provider| provider.trim().is_empty() || is_listed(&it.value, provider.trim())),
            _ => it.value.trim() == value.trim() && !written.is_provided(name),
        })
    };
    let declaring =
        configs.iter().filter(|(name, value)| name.starts_with(PROVIDERS) && !repeats(name, value));
    declaring.map(|(name, _)| name.as_str()).collect()
}

/// Resolves the config provider references in one pass over a broker's dynamic configs.
///
/// Only the properties file configures providers. A client could otherwise read any file or variable through its own.
pub(super) struct Resolver<'a> {
    providers: Option<&'a dyn ConfigProviders>,
    settings: PropertySet,
    /// The providers that Kafka or an earlier release has let dynamic configs list.
    listed_dynamically: Vec<String>,
    wanted: WantedKeys,
    opened: OnceCell<OpenProviders>,
    references: Cell<usize>,
    provided_bytes: Cell<usize>,
}

impl<'a> Resolver<'a> {
    /// Creates a resolver for the references in the dynamic config `layers`.
    pub(super) fn new(
        providers: Option<&'a dyn ConfigProviders>,
        written: &PropertySet,
        layers: &[&ConfigMap],
    ) -> Self {
        let mut settings = PropertySet::new();
        for (name, setting) in written.iter().filter(|(name, _)| name.starts_with(PROVIDERS)) {
            settings.insert(name, &setting.value, Origin::Override);
        }
        let listed_dynamically = layers.iter().filter_map(|it| it.get(PROVIDERS).cloned()).collect();
        let (wanted, opened, references, provided_bytes) = Default::default();
        Self { providers, settings, listed_dynamically, wanted, opened, references, provided_bytes }
    }

    /// Announces the `values` whose references will be resolved, so that each provider is asked only once for each path.
    pub(super) fn expecting<'v>(mut self, values: impl Iterator<Item = &'v str>) -> Self {
        let declared = values.flat_map(references).filter(|it| self.is_in_file(it.provider));
        let mut wanted = WantedKeys::new();
        for Reference { provider, path, key, .. } in declared.take(MAX_REFERENCES) {
            let paths = wanted.entry(provider.to_owned()).or_default();
            paths.entry(path.to_owned()).or_default().insert(key.to_owned());
        }
        self.wanted = wanted;
        self
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        let names = self.settings.get(PROVIDERS).map_or("", |names| &names.value);
        names.split(',').map(str::trim)
    }

    /// Whether a declared provider runs in a child JVM.
    pub(super) fn needs_jvm(&self) -> bool {
        self.names().any(|name| self.runs_in_jvm(name))
    }

    /// Whether an expected reference names a provider that runs in a child JVM.
    pub(super) fn will_start_jvm(&self) -> bool {
        self.wanted.keys().any(|name| self.runs_in_jvm(name))
    }

    fn runs_in_jvm(&self, provider: &str) -> bool {
        let class = self.settings.get(&class_property(provider));
        self.providers.zip(class).is_some_and(|(providers, class)| providers.needs_jvm(class.value.trim()))
    }

    /// Whether a reference to `provider` must be resolved. A reference to an undeclared provider is literal text, as in Kafka.
    pub(super) fn has(&self, provider: &str) -> bool {
        self.is_in_file(provider) || self.listed_dynamically.iter().any(|names| is_listed(names, provider))
    }

    fn is_in_file(&self, provider: &str) -> bool {
        self.settings.get(PROVIDERS).is_some_and(|names| is_listed(&names.value, provider))
            && self.settings.get(&class_property(provider)).is_some()
    }

    pub(super) fn get(&self, reference: &Reference<'_>) -> Result<String, String> {
        if !self.is_in_file(reference.provider) {
            return Err(format!(
                "only dynamic configs declare its provider; declare it with {PROVIDERS} in the properties file"
            ));
        }
        let providers = self.providers.ok_or("this server has no config providers")?;
        self.references.set(self.references.get() + 1);
        let keys = self.wanted.get(reference.provider).and_then(|paths| paths.get(reference.path));
        // Only the references up to the limit are wanted.
        if self.references.get() > MAX_REFERENCES || !keys.is_some_and(|keys| keys.contains(reference.key)) {
            return Err(format!(
                "the dynamic configs of a broker may have at most {MAX_REFERENCES} references"
            ));
        }
        let opened = self.opened.get_or_init(|| providers.open(&self.wanted, &self.settings, true));
        let provider = opened.get(reference.provider).ok_or("the config provider was not created")?;
        let value = provider.as_ref().map_err(String::clone)?.get(reference)?;
        if !self.admits(value.len()) {
            return Err(format!(
                "the references in the dynamic configs of a broker may resolve to at most {MAX_PROVIDED_BYTES} bytes"
            ));
        }
        Ok(value)
    }

    /// Adds `bytes` to the total of resolved values. Returns false, and adds nothing, if that would exceed
    /// the limit.
    pub(super) fn admits(&self, bytes: usize) -> bool {
        let total = self.provided_bytes.get() + bytes;
        if total <= MAX_PROVIDED_BYTES {
            self.provided_bytes.set(total);
        }
        total <= MAX_PROVIDED_BYTES
    }
}
