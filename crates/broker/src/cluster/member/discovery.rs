//! Decides which controller the metadata observer asks next, from the quorum leader that the responses name. It does no I/O.

use std::net::IpAddr;

use weir_metadata::properties::{BrokerConfig, cluster};

use crate::net::peer::Endpoint;

/// The addresses of the controllers that the broker's properties name, and of a combined node's own controller. Only a
/// static voter has a node id other than -1.
pub(super) fn configured(config: &BrokerConfig) -> Vec<Endpoint> {
    let controllers = cluster::controllers(config).into_iter();
    let mut endpoints: Vec<_> = controllers
        .map(|it| Endpoint { node_id: it.node_id.unwrap_or(-1), host: it.host, port: it.port })
        .collect();
    let is_named = |own: &Endpoint| endpoints.iter().any(|it| it.node_id == config.node_id() || it == own);
    let own = own_controller(config).filter(|own| !is_named(own));
    endpoints.extend(own);
    endpoints
}

/// The advertised address comes first, because TLS certificates and Kerberos principals name that host.
fn own_controller(config: &BrokerConfig) -> Option<Endpoint> {
    let (name, _) = cluster::controller_listener(config).filter(|_| config.is_combined_node())?;
    let listener = config.listeners().controller.iter().find(|it| it.name == name)?;
    let bound_host = if is_wildcard(&listener.host) { "localhost" } else { &listener.host };
    let (host, port) = advertised_address(config, &name).unwrap_or((bound_host, listener.port));
    Some(Endpoint { node_id: -1, host: host.to_owned(), port })
}

/// The host and port of a controller listener in `advertised.listeners`. The parsed listeners omit these entries.
fn advertised_address<'a>(config: &'a BrokerConfig, listener_name: &str) -> Option<(&'a str, u16)> {
    let written = &config.written().get("advertised.listeners")?.value;
    let mut entries = written.split(',').filter_map(|entry| entry.trim().split_once("://"));
    let (_, address) = entries.find(|(name, _)| name.eq_ignore_ascii_case(listener_name))?;
    let (host, port) = address.rsplit_once(':')?;
    let (host, port) = (host.trim_start_matches('[').trim_end_matches(']'), port.parse::<u16>().ok()?);
    (!is_wildcard(host) && port != 0).then_some((host, port))
}

fn is_wildcard(host: &str) -> bool {
    host.is_empty() || host.parse().is_ok_and(|it: IpAddr| it.is_unspecified())
}

#[derive(Debug)]
pub(super) struct Discovery {
    /// The controller addresses from the broker's properties. The list is never empty.
    configured: Vec<Endpoint>,
    /// The addresses of a dynamic quorum's voters, as the metadata log lists them.
    voters: Vec<Endpoint>,
    /// The highest known quorum epoch. It never decreases.
    epoch: i32,
    /// The controller to ask before the others are tried in turn.
    presumed_leader: Option<Endpoint>,
    turn: usize,
}

impl Discovery {
    pub(super) fn new(configured: Vec<Endpoint>, epoch: i32) -> Self {
        Self { configured, voters: Vec::new(), epoch, presumed_leader: None, turn: 0 }
    }

    pub(super) fn epoch(&self) -> i32 {
        self.epoch
    }

    pub(super) fn static_voter_ids(&self) -> Vec<i32> {
        self.configured.iter().map(|it| it.node_id).filter(|id| *id >= 0).collect()
    }

    pub(super) fn set_voters(&mut self, voters: Vec<Endpoint>) {
        self.voters = voters;
    }

    pub(super) fn target(&mut self) -> Endpoint {
        if let Some(leader) = &self.presumed_leader {
            return leader.clone();
        }
        let index = self.turn % (self.configured.len() + self.voters.len());
        self.turn = index + 1;
        self.configured.get(index).unwrap_or_else(|| &self.voters[index - self.configured.len()]).clone()
    }

    /// Records that the controller just contacted has responded as the quorum leader.
    pub(super) fn confirm(&mut self, leader: Endpoint) {
        self.presumed_leader = Some(leader);
    }

    /// Records that the controller just contacted did not respond as the quorum leader.
    pub(super) fn reject(&mut self) {
        self.presumed_leader = None;
    }

    /// Handles a controller's report that `leader_id` (-1 for nobody) leads the quorum in `epoch`, possibly with the
    /// leader's address. Returns whether the epoch is new.
    pub(super) fn on_leader_reported(
        &mut self,
        leader_id: i32,
        epoch: i32,
        advertised: Option<Endpoint>,
    ) -> bool {
        if epoch < self.epoch {
            return false;
        }
        let among = |list: &[Endpoint]| list.iter().find(|it| it.node_id == leader_id).cloned();
        self.presumed_leader = match (leader_id >= 0, self.voters.is_empty()) {
            (false, _) => None,
            (true, true) => among(&self.configured).or(advertised),
            (true, false) => advertised.or_else(|| among(&self.voters)),
        };
        epoch > std::mem::replace(&mut self.epoch, epoch)
    }
}

#[cfg(test)]
mod tests {
    use weir_metadata::properties::PropertySet;

    use super::*;

    fn at(node_id: i32, port: u16) -> Endpoint {
        Endpoint { node_id, host: "h".to_owned(), port }
    }

    #[test]
    fn a_combined_node_asks_its_own_controller_at_the_advertised_address() {
        for (bound, advertised, host, port) in [
            ("", ", c://own:4", "own", 4),
            ("10.0.0.1", ",C://own:3", "own", 3),
            ("0.0.0.0", ",C://[::1]:3", "::1", 3),
            ("", ",C://:3", "localhost", 3),
            ("", "", "localhost", 3),
            ("own", "", "own", 3),
        ] {
            let text = format!(
                "process.roles=broker,controller\nnode.id=2\ncontroller.listener.names=C\n\
                 controller.quorum.bootstrap.servers=a:3,b:3\nlisteners=PLAINTEXT://:2,C://{bound}:3\n\
                 advertised.listeners=PLAINTEXT://x:2{advertised}"
            );
            let properties = PropertySet::parse(text.as_bytes()).unwrap();
            let config = BrokerConfig::from_properties(&properties).unwrap().config;
            let own = Endpoint { node_id: -1, host: host.to_owned(), port };
            assert_eq!(configured(&config).last(), Some(&own), "{text}");
        }
    }

    #[test]
    fn a_dead_leader_does_not_keep_the_others_from_being_asked() {
        let mut discovery = Discovery::new(vec![at(1, 1), at(2, 2), at(3, 3)], 0);
        let mut asked = Vec::new();
        for _ in 0..6 {
            let target = discovery.target();
            asked.push(target.port);
            discovery.reject();
            if target.node_id != 1 {
                discovery.on_leader_reported(1, 4, Some(at(1, 9)));
            }
        }
        assert_eq!(asked, [1, 2, 1, 3, 1, 1]);
    }

    #[test]
    fn stale_epochs_are_ignored_and_the_logs_voters_outlive_the_bootstrap_servers() {
        let mut discovery = Discovery::new(vec![at(-1, 1)], 5);
        assert!(!discovery.on_leader_reported(2, 4, Some(at(2, 2))));
        discovery.set_voters(vec![at(7, 7)]);
        assert_eq!([discovery.target(), discovery.target()], [at(-1, 1), at(7, 7)]);
        assert!(discovery.on_leader_reported(7, 6, None));
        assert_eq!((discovery.target(), discovery.epoch()), (at(7, 7), 6));
    }
}
