//! Applies this broker's dynamic configs.
//!
//! A config provider in a JVM may take a minute, so it is asked outside `apply_lock`, and all other metadata changes go on
//! meanwhile. The broker's configs wait as a whole, because a part of a change may be unsafe alone. Until they apply,
//! every topic has provisional settings, under which neither retention nor the log cleaner deletes records.

use std::panic::resume_unwind;
use std::sync::Arc;

use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, Note, keys};

use super::config::dynamic_configs;
use super::connection_limits::connection_limits;
use super::{cordon, ineffective, release};
use crate::broker::{Broker, ConfigChanges};

/// Applies the changes that wait for config providers. Runs until it is aborted.
pub(super) async fn run(broker: Arc<Broker>) {
    let mut changes = broker.metadata.config_changes.subscribe();
    while changes.wait_for(ConfigChanges::is_pending).await.is_ok() {
        let broker = Arc::clone(&broker);
        let ended = tokio::task::spawn_blocking(move || broker.ask_config_providers()).await;
        if let Some(panic) = ended.err().and_then(|error| error.try_into_panic().ok()) {
            resume_unwind(panic);
        }
    }
}

impl Broker {
    /// Whether a change of this broker's configs is published, but not applied yet.
    pub(super) fn awaits_config_providers(&self) -> bool {
        self.metadata.config_changes.borrow().is_pending()
    }

    /// Applies the dynamic configs of `new`, or leaves that to [`run`]. The caller holds `apply_lock`.
    pub(super) fn follow_broker_configs(&self, old: &MetadataImage, new: &MetadataImage) {
        let (config, (of_all, own)) = (self.config.load_full(), dynamic_configs(new, self.node.id));
        // The old image is empty only at startup, when nothing may be served before the configs apply.
        let is_deferred = !old.is_empty() && config.asks_java_providers(&of_all, &own);
        if is_deferred {
            self.follow_all_topic_configs(new, true);
        } else {
            self.apply_broker_config(config.with_dynamic(&of_all, &own), new);
            self.follow_all_topic_configs(new, false);
        }
        self.metadata.config_changes.send_modify(|changes| {
            changes.published += 1;
            if !is_deferred {
                changes.applied = changes.published;
            }
        });
    }

    fn ask_config_providers(&self) {
        let (before, (of_all, own), published) = {
            let _turn = self.metadata.apply_lock.lock_after(|_| false);
            let published = self.metadata.config_changes.borrow().published;
            (self.config.load_full(), dynamic_configs(&self.image(), self.node.id), published)
        };
        let resolved = before.with_dynamic(&of_all, &own);
        let is_stopping = self.lifecycle.is_stopping.read();
        let _turn = self.metadata.apply_lock.lock_after(|_| true);
        // The result is obsolete if a later change has replaced the configuration meanwhile.
        if !*is_stopping && Arc::ptr_eq(&before, &self.config.load_full()) {
            let is_outdated = self.metadata.config_changes.borrow().published != published;
            self.apply_broker_config(resolved, &self.image());
            self.follow_all_topic_configs(&self.image(), is_outdated);
            self.metadata.config_changes.send_modify(|changes| changes.applied = published);
        }
    }

    fn apply_broker_config(&self, (config, notes): (BrokerConfig, Vec<Note>), image: &MetadataImage) {
        for note in notes {
            // Remove control characters before logging a config warning, because it may repeat a value that a client wrote.
            tracing::warn!(property = note.property, "{}", note.text.replace(char::is_control, " "));
        }
        release::warn_of_broker(&config);
        let config = self.follow_budget(config);
        ineffective::warn_of_broker(&self.config.load(), &config);
        self.network.registry.set_limits(connection_limits(&config, &self.layout()));
        self.replicas
            .logs
            .set_producer_id_expiration_ms(i64::from(config.get(keys::PRODUCER_ID_EXPIRATION_MS)));
        self.replicas.appender.backpressure.follow(&config);
        self.replicas.throttles.follow_rates(&config);
        if let Some(remote) = &self.replicas.remote {
            remote.set_quotas(&config);
        }
        cordon::apply(&self.replicas.logs, &config, image);
        self.coordinators.groups.configs().follow(&config);
        self.config.store(Arc::new(config));
        super::tls::reload_credentials(self, false);
    }

    fn follow_all_topic_configs(&self, image: &MetadataImage, is_provisional: bool) {
        for topic in self.replicas.topics.all() {
            self.follow_topic_configs(image, &topic.name, is_provisional);
        }
    }
}
