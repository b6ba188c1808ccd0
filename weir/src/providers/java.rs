//! Config providers that run in a JVM. All their values are read at once, and the JVM has exited before any is used.

use weir_jvm::{ProvidedValues, ProviderQuery};
use weir_metadata::properties::{ConfigProvider, OpenProviders, PropertySet, Reference, WantedKeys};

use super::Providers;

struct Provided(ProvidedValues);

impl ConfigProvider for Provided {
    fn get(&self, reference: &Reference<'_>) -> Result<String, String> {
        let value = self.0.get(&(reference.path.to_owned(), reference.key.to_owned()));
        value.cloned().unwrap_or_else(|| Err("the provider was not asked for this key".to_owned()))
    }
}

impl Providers {
    pub(super) fn open_java(&self, wanted: &WantedKeys, settings: &PropertySet) -> OpenProviders {
        let query = |name: &String| {
            let (mut query, prefix) = (ProviderQuery::default(), format!("config.providers.{name}.param."));
            let class = settings.get(&format!("config.providers.{name}.class"));
            query.class.push_str(class.map_or("", |it| it.value.trim()));
            query.parameters.extend(settings.iter().filter_map(|(name, setting)| {
                let parameter = name.strip_prefix(&prefix).filter(|it| !it.is_empty())?;
                Some((parameter.to_owned(), setting.value.clone()))
            }));
            query.keys.clone_from(&wanted[name]);
            query
        };
        let queries = Vec::from_iter(wanted.keys().map(query));
        let results = weir_broker::query_java_providers(&self.file, &queries)
            .unwrap_or_else(|error| vec![Err(error); queries.len()]);
        let open = |(name, result): (&String, Result<ProvidedValues, String>)| {
            let provider = result.map(|values| Box::new(Provided(values)) as Box<dyn ConfigProvider>);
            (
                name.clone(),
                provider.map_err(|error| format!("the config provider {name} has failed: {error}")),
            )
        };
        wanted.keys().zip(results).map(open).collect()
    }
}
