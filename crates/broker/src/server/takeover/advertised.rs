//! Compares the addresses that weir will advertise with the node's registration.

use weir_metadata::image::MetadataImage;
use weir_metadata::properties::BrokerConfig;
use weir_rpc::address_of;

use super::Report;
use crate::server::listeners::advertised;

/// Warns if the advertised addresses differ from the registered ones. That blocks nothing: it may be intended, and the check
/// may run in another container than the node.
pub(super) fn compare(config: &BrokerConfig, image: &MetadataImage, report: &mut Report) {
    const ID: &str = "listeners";
    let Some(registration) = image.cluster().broker(config.node_id()) else { return };
    let (listeners, _) = advertised(config);
    for registered in &registration.end_points {
        let (name, before) = (&registered.name, address_of(&registered.host, registered.port.into()));
        match listeners.iter().find(|it| it.name.eq_ignore_ascii_case(name)) {
            None => report.warn(ID, format!("the node is registered with {name}://{before}, which is not in listeners")),
            Some(it) if it.host.eq_ignore_ascii_case(&registered.host) && [0, registered.port].contains(&it.port) => {}
            Some(it) => report.warn(
                ID,
                format!(
                    "the node is registered with {name}://{before}, but on this machine weir will advertise {it}. Clients \
                     must reach that address, and a certificate must name it; to keep the old one, set it in \
                     advertised.listeners"
                ),
            ),
        }
    }
}
