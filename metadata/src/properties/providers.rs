//! The interface to config providers, and the resolution of the references in dynamic configs through it.

use std::cell::{Cell, RefCell};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::RefUnwindSafe;

use super::file::{Origin, PropertySet};
use super::secrets::Reference;
use super::{ConfigMap, keys};

/// The prefix of all properties that declare config providers.
pub(super) const PROVIDERS: &str = keys::CONFIG_PROVIDERS.name;
/// The maximum number of config provider references in all dynamic configs of a broker together.
const MAX_REFERENCES: usize = 256;
/// The maximum total size in bytes of the values to which config provider references resolve.
const MAX_PROVIDED_BYTES: usize = 1 << 20;

/// Creates config providers. All I/O for references is behind this interface.
pub trait ConfigProviders: Send + Sync + RefUnwindSafe {
    /// Creates the provider that `config.providers.<name>.*` in `settings` declare. With `is_dynamic`, it serves dynamic
    /// configs, which clients write.
    ///
    /// # Errors
    /// The class is unknown, or a parameter is wrong.
    fn open(
        &self,
        name: &str,
        settings: &PropertySet,
        is_dynamic: bool,
    ) -> Result<Box<dyn ConfigProvider>, String>;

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
    opened: RefCell<BTreeMap<String, Box<dyn ConfigProvider>>>,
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
        let (opened, references, provided_bytes) = Default::default();
        Self { providers, settings, dynamic_names, opened, references, provided_bytes }
    }

    /// Whether the config provider named `provider` is declared. A reference to an undeclared provider is literal text, as
    /// in Kafka.
    pub(super) fn has(&self, provider: &str) -> bool {
        self.settings.get(PROVIDERS).is_some_and(|names| is_listed(&names.value, provider))
            && self.settings.get(&class_property(provider)).is_some()
    }

    /// Checks that each provider configured in `configs` can be created.
    pub(super) fn check(&self, configs: &ConfigMap) -> Result<(), String> {
        let names = self.settings.get(PROVIDERS).map_or("", |names| &names.value).split(',').map(str::trim);
        let is_set = |provider: &&str| {
            let prefix = format!("{PROVIDERS}.{provider}.");
            configs.range(prefix.clone()..).next().is_some_and(|(name, _)| name.starts_with(&prefix))
        };
        (names.take(MAX_REFERENCES).filter(|name| self.has(name)).filter(is_set))
            .try_for_each(|name| self.open(name).map(drop))
    }

    fn open(&self, provider: &str) -> Result<Box<dyn ConfigProvider>, String> {
        let providers = self.providers.ok_or("this server has no config providers")?;
        // As in Kafka, a provider that only the file configures may have any class.
        let prefix = format!("{PROVIDERS}.{provider}.");
        if self.dynamic_names.range(prefix.clone()..).next().is_some_and(|name| name.starts_with(&prefix))
            && let Some(class) = self.settings.get(&class_property(provider))
        {
            providers.check_dynamic_class(class.value.trim())?;
        }
        providers.open(provider, &self.settings, true)
    }

    pub(super) fn get(&self, reference: &Reference<'_>) -> Result<String, String> {
        self.references.set(self.references.get() + 1);
        if self.references.get() > MAX_REFERENCES {
            return Err(format!(
                "the dynamic configs of a broker may have at most {MAX_REFERENCES} references"
            ));
        }
        let value = match self.opened.borrow_mut().entry(reference.provider.to_owned()) {
            Entry::Occupied(entry) => entry.get().get(reference),
            Entry::Vacant(entry) => entry.insert(self.open(reference.provider)?).get(reference),
        }?;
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
