//! Resolves references to config providers. Kafka's three are built in, and any other class runs in a short-lived JVM.
//!
//! A reference that cannot be resolved is an error. Kafka would leave its text in place, as a path or a password.

mod built_in;
#[cfg(feature = "broker")]
mod java;

use std::collections::BTreeMap;

#[cfg(feature = "broker")]
use weir_broker::is_provider_misconfigured as is_misconfigured;
use weir_metadata::properties::{
    ConfigProvider, ConfigProviders, OpenProviders, PropertySet, Reference, WantedKeys, keys, references,
};

use self::built_in::Provider;
#[cfg(feature = "broker")]
pub(crate) use self::built_in::escaped;
use crate::properties::Failure;

/// Opens the config providers of a server or a client.
pub(crate) struct Providers {
    /// The properties of the file, which have the settings of the JVM.
    #[cfg_attr(not(feature = "broker"), expect(dead_code, reason = "only the broker's code starts a JVM"))]
    file: PropertySet,
}

/// Resolves the references of a file. It opens the providers only once for files that need the same values, because a
/// server tries several combinations of its environment variables.
#[derive(Default)]
pub(crate) struct FileResolver {
    opened: Option<(Vec<(String, String)>, OpenProviders)>,
}

impl FileResolver {
    /// Replaces the references to the providers of `config.providers` in all values.
    pub(crate) fn resolve(&mut self, properties: &mut PropertySet) -> Result<(), Failure> {
        let names = properties.get(keys::CONFIG_PROVIDERS.name).map_or("", |it| &it.value);
        let mut wanted: WantedKeys = list(names).map(|name| (name.to_owned(), BTreeMap::new())).collect();
        if wanted.is_empty() {
            return Ok(());
        }
        let mut inputs = Vec::new();
        for (name, setting) in properties.iter() {
            let found = references(&setting.value);
            if !found.is_empty() || name.starts_with(keys::CONFIG_PROVIDERS.name) || is_of_the_jvm(name) {
                inputs.push((name.to_owned(), setting.value.clone()));
            }
            for Reference { provider, path, key, .. } in found {
                if let Some(paths) = wanted.get_mut(provider) {
                    paths.entry(path.to_owned()).or_default().insert(key.to_owned());
                }
            }
        }
        self.opened.take_if(|(earlier, _)| *earlier != inputs);
        let (_, providers) = self.opened.get_or_insert_with(|| {
            let file = with_settings_of_the_jvm(properties);
            (inputs, Providers::new(file).open(&wanted, properties, false))
        });
        let runs_in_jvm = |name: &&String| {
            let class = properties.get(&format!("config.providers.{name}.class"));
            class.is_some_and(|class| !built_in::has(class.value.trim()))
        };
        let of_java: Vec<&str> = wanted.keys().filter(runs_in_jvm).map(String::as_str).collect();
        // The built-in providers read only local files and variables. Any other may ask a server that is down for a while.
        let failure = |provider: &str, reason: String| Failure {
            is_misconfiguration: !of_java.contains(&provider) || is_misconfigured(&reason),
            reason,
        };
        if let Some((provider, error)) =
            providers.iter().find_map(|(name, it)| Some((name, it.as_ref().err()?)))
        {
            return Err(failure(provider, error.clone()));
        }
        for name in properties.unresolved().map(str::to_owned).collect::<Vec<_>>() {
            let lookup = |reference: &Reference<'_>| {
                let value = match providers.get(reference.provider) {
                    Some(Ok(provider)) => provider.get(reference),
                    // The error message does not repeat the text of the config provider reference, because it may be part of a
                    // literal password.
                    _ => Err("it has a reference ${provider:...} whose provider is not in config.providers"
                        .to_owned()),
                };
                value.map_err(|error| failure(reference.provider, format!("cannot resolve {name}: {error}")))
            };
            properties.resolve(&name, lookup)?;
        }
        Ok(())
    }
}

/// Without the broker's code, no Java class can run at all.
#[cfg(not(feature = "broker"))]
fn is_misconfigured(_: &str) -> bool {
    true
}

fn is_of_the_jvm(name: &str) -> bool {
    name.starts_with("kafka.") || name == "sasl.jaas.config.file"
}

/// Returns a copy in which the built-in providers have resolved the settings that the JVM of the other providers needs.
fn with_settings_of_the_jvm(properties: &PropertySet) -> PropertySet {
    let mut resolved = properties.clone();
    for name in properties.unresolved().filter(|name| is_of_the_jvm(name)) {
        // A failure is reported when all properties are resolved.
        let _ =
            resolved.resolve(name, |reference| match Provider::new(reference.provider, properties, false) {
                Ok(Some(provider)) => provider.get(reference).map_err(drop),
                _ => Err(()),
            });
    }
    resolved
}

fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

impl Providers {
    pub(crate) fn new(file: PropertySet) -> Self {
        Self { file }
    }

    #[cfg(not(feature = "broker"))]
    fn open_java(&self, wanted: &WantedKeys, _: &PropertySet) -> OpenProviders {
        let refuse = |name| format!("config.providers.{name}.class: this build of weir runs no Java class");
        wanted.keys().map(|name| (name.clone(), Err(refuse(name)))).collect()
    }
}

impl ConfigProviders for Providers {
    fn open(&self, wanted: &WantedKeys, settings: &PropertySet, is_dynamic: bool) -> OpenProviders {
        let (mut opened, mut of_java) = (OpenProviders::new(), WantedKeys::new());
        for (name, paths) in wanted {
            match Provider::new(name, settings, is_dynamic) {
                Ok(Some(provider)) => drop(opened.insert(name.clone(), Ok(Box::new(provider)))),
                Ok(None) => drop(of_java.insert(name.clone(), paths.clone())),
                Err(error) => drop(opened.insert(name.clone(), Err(error))),
            }
        }
        if !of_java.is_empty() {
            opened.append(&mut self.open_java(&of_java, settings));
        }
        opened
    }

    fn needs_jvm(&self, class: &str) -> bool {
        !built_in::has(class)
    }
}
