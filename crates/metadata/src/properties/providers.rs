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

    /// Checks the class of a provider whose class or parameters are dynamic configs. By default, all are allowed.
    ///
    /// # Errors
    /// Clients may not configure a provider of this class.
    fn check_dynamic_class(&self, _class: &str) -> Result<(), String> {
        Ok(())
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

/// Resolves the config provider references in one pass over a broker's dynamic configs.
pub(super) struct Resolver<'a> {
    providers: Option<&'a dyn ConfigProviders>,
    settings: PropertySet,
    /// The names of the config provider settings that come from dynamic configs instead of the properties file.
    dynamic_names: BTreeSet<String>,
    wanted: WantedKeys,
    opened: OnceCell<OpenProviders>,
    references: Cell<usize>,
    provided_bytes: Cell<usize>,
}

impl<'a> Resolver<'a> {
    /// Creates a resolver of config provider references. As in Kafka, the providers are configured by the properties file,
    /// which each of the dynamic config `layers` overrides in turn.
    pub(super) fn new(
        providers: Option<&'a dyn ConfigProviders>,
        written: &PropertySet,
        layers: [&ConfigMap; 2],
        ignored: &[String],
    ) -> Self {
        let written = written.iter().map(|(name, setting)| (name, &setting.value));
        let dynamic = layers.into_iter().flatten().filter(|(name, _)| !ignored.contains(name));
        let (mut settings, mut dynamic_names) = (PropertySet::new(), BTreeSet::new());
        for (name, value) in written.filter(|(name, _)| name.starts_with(PROVIDERS)) {
            settings.insert(name, value, Origin::Override);
        }
        for (name, value) in dynamic.filter(|(name, _)| name.starts_with(PROVIDERS)) {
            settings.insert(name, value, Origin::Override);
            dynamic_names.insert(name.clone());
        }
        let (wanted, opened, references, provided_bytes) = Default::default();
        Self { providers, settings, dynamic_names, wanted, opened, references, provided_bytes }
    }

    /// Announces the `values` whose references will be resolved, so that each provider is asked only once for each path.
    pub(super) fn expecting<'v>(mut self, values: impl Iterator<Item = &'v str>) -> Self {
        let declared = values.flat_map(references).filter(|it| self.has(it.provider));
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

    /// Whether the config provider named `provider` is declared. A reference to an undeclared provider is literal text, as
    /// in Kafka.
    pub(super) fn has(&self, provider: &str) -> bool {
        self.settings.get(PROVIDERS).is_some_and(|names| is_listed(&names.value, provider))
            && self.settings.get(&class_property(provider)).is_some()
    }

    /// Checks that each provider configured in `configs` can be created.
    pub(super) fn check(&self, configs: &ConfigMap) -> Result<(), String> {
        let is_set = |provider: &&str| {
            let prefix = format!("{PROVIDERS}.{provider}.");
            configs.range(prefix.clone()..).next().is_some_and(|(name, _)| name.starts_with(&prefix))
        };
        let names = self.names().take(MAX_REFERENCES).filter(|name| self.has(name)).filter(is_set);
        let wanted = names.map(|name| (name.to_owned(), BTreeMap::new())).collect();
        self.open(wanted).into_values().try_for_each(|provider| provider.map(drop))
    }

    fn open(&self, mut wanted: WantedKeys) -> OpenProviders {
        let refuse = |name: &String| Some((name.clone(), Err(self.check_allowed(name).err()?)));
        let mut opened: OpenProviders = wanted.keys().filter_map(refuse).collect();
        wanted.retain(|name, _| !opened.contains_key(name));
        if let Some(providers) = self.providers {
            opened.append(&mut providers.open(&wanted, &self.settings, true));
        }
        opened
    }

    fn check_allowed(&self, provider: &str) -> Result<(), String> {
        let providers = self.providers.ok_or("this server has no config providers")?;
        // As in Kafka, a provider that only the file configures may have any class.
        let prefix = format!("{PROVIDERS}.{provider}.");
        if self.dynamic_names.range(prefix.clone()..).next().is_some_and(|name| name.starts_with(&prefix))
            && let Some(class) = self.settings.get(&class_property(provider))
        {
            providers.check_dynamic_class(class.value.trim())?;
        }
        Ok(())
    }

    pub(super) fn get(&self, reference: &Reference<'_>) -> Result<String, String> {
        self.references.set(self.references.get() + 1);
        let keys = self.wanted.get(reference.provider).and_then(|paths| paths.get(reference.path));
        // Only the references up to the limit are wanted.
        if self.references.get() > MAX_REFERENCES || !keys.is_some_and(|keys| keys.contains(reference.key)) {
            return Err(format!(
                "the dynamic configs of a broker may have at most {MAX_REFERENCES} references"
            ));
        }
        let opened = self.opened.get_or_init(|| self.open(self.wanted.clone()));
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
