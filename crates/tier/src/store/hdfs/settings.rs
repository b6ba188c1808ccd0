//! What the HDFS store takes from Hadoop's configuration: its NameNodes, the mode of new files, and client properties.

use std::collections::BTreeMap;
use std::net::ToSocketAddrs;
use std::path::PathBuf;

use weir_protocol::java::trim;

use super::configuration::{Configuration, Environment};
use crate::store::config::StoreConfig;

const AUTHENTICATION: &str = "hadoop.security.authentication";
const SIMPLE_FALLBACK: &str = "ipc.client.fallback-to-simple-auth-allowed";
const UMASK: &str = "fs.permissions.umask-mode";
/// Hadoop's default NameNode port, which a URL may also carry after the name of a name service.
const DEFAULT_PORT: &str = ":8020";

pub(super) struct Settings {
    /// The host of the `hdfs://` URL, if it names an HDFS name service.
    pub(super) name_service: Option<String>,
    /// The NameNodes, each as `host:port`. There is at least one.
    pub(super) name_nodes: Vec<String>,
    pub(super) file_mode: u32,
    pub(super) uses_kerberos: bool,
    /// The Hadoop properties that the HDFS client library reads, converted to the only format that it understands.
    pub(super) properties: BTreeMap<String, String>,
}

impl Settings {
    pub(super) fn load(config: &StoreConfig, env: Environment<'_>) -> Result<Settings, String> {
        let dir = config.get("hdfs.config.dir").map(PathBuf::from);
        if let Some(dir) = &dir {
            std::fs::read_dir(dir)
                .map_err(|error| format!("Hadoop's configuration directory {}: {error}", dir.display()))?;
        }
        let dir = dir.or_else(|| Some(PathBuf::from(env("HADOOP_HOME")?).join("etc/hadoop")));
        let mut hadoop = Configuration::load(dir.as_deref(), env)?;
        config.hadoop_properties().for_each(|(name, value)| hadoop.set(name, value));

        // weir applies the umask and the timeouts itself.
        let defaults =
            [(UMASK, "000"), ("ipc.client.connect.timeout", "0"), ("ipc.client.rpc-timeout.ms", "0")];
        let mut properties =
            BTreeMap::from(defaults.map(|(name, value)| (name.to_owned(), value.to_owned())));
        for name in hadoop.names() {
            // Withhold the failover properties, because `name_nodes.rs` does the failover.
            let is_for_library = name.starts_with("dfs.client.") && !name.starts_with("dfs.client.failover.");
            if is_for_library || name == "dfs.data.transfer.protection" || name == SIMPLE_FALLBACK {
                properties.extend(hadoop.get_trimmed(name)?.map(|value| (name.to_owned(), value)));
            }
        }
        let authentication = hadoop.get_trimmed(AUTHENTICATION)?.map(|it| it.to_ascii_lowercase());
        let uses_kerberos = authentication.as_ref().is_some_and(|it| it != "simple");
        properties.extend(authentication.map(|it| (AUTHENTICATION.to_owned(), it)));
        let umask = hadoop.get(UMASK)?.unwrap_or_else(|| "022".to_owned());
        let file_mode = file_mode(&umask)
            .ok_or_else(|| format!("Hadoop's {UMASK}={umask} must look like 077 or u=rwx,g=rx,o="))?;

        let name = config.authority.strip_suffix(DEFAULT_PORT).unwrap_or(&config.authority);
        let (name_service, name_nodes) = match name_service(&hadoop, name)? {
            addresses if !addresses.is_empty() => {
                (Some(name.to_owned()), resolved(&hadoop, name, addresses)?)
            }
            _ if has_port(&config.authority) => (None, vec![config.authority.clone()]),
            _ => {
                return Err(format!(
                    "the URL has no port, and Hadoop's configuration has no NameNode for the name service {name}: \
                     check dfs.ha.namenodes.{name} and rsm.config.hdfs.config.dir"
                ));
            }
        };
        Ok(Settings { name_service, name_nodes, file_mode, uses_kerberos, properties })
    }
}

fn has_port(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}

/// The addresses of the NameNodes of a name service, in their configured order.
pub(super) fn name_service(hadoop: &Configuration<'_>, name: &str) -> Result<Vec<String>, String> {
    let mut addresses = Vec::new();
    let ids = hadoop.get(&format!("dfs.ha.namenodes.{name}"))?.unwrap_or_default();
    if ids.contains("${") {
        return Err(undefined(&format!("dfs.ha.namenodes.{name}"), &ids));
    }
    for id in ids.split([',', '\n']).map(trim).filter(|id| !id.is_empty()) {
        let property = format!("dfs.namenode.rpc-address.{name}.{id}");
        let Some(value) = hadoop.get_trimmed(&property)? else {
            tracing::warn!("the NameNode {id} is not used, because Hadoop's configuration has no {property}");
            continue;
        };
        let address = value.split_once("://").map_or(&*value, |(_, rest)| rest.trim_end_matches('/'));
        if address.contains("${") {
            return Err(undefined(&property, &value));
        } else if !has_port(address) {
            return Err(format!("Hadoop's {property}={value} must be host:port"));
        } else if !addresses.iter().any(|it| it == address) {
            addresses.push(address.to_owned());
        }
    }
    Ok(addresses)
}

fn undefined(property: &str, value: &str) -> String {
    format!("Hadoop's {property}={value} has an undefined variable: set it as rsm.config.hdfs.conf.NAME")
}

/// With `resolve-needed`, each address of a host name is a NameNode of its own.
fn resolved(hadoop: &Configuration<'_>, name: &str, addresses: Vec<String>) -> Result<Vec<String>, String> {
    let is_needed = hadoop.get_trimmed(&format!("dfs.client.failover.resolve-needed.{name}"))?;
    if !is_needed.is_some_and(|it| it.eq_ignore_ascii_case("true")) {
        return Ok(addresses);
    }
    let mut all = Vec::new();
    for address in addresses {
        let found = address.to_socket_addrs().map_err(|error| format!("the NameNode {address}: {error}"))?;
        all.extend(found.map(|it| it.to_string()));
    }
    if all.is_empty() { Err(format!("the NameNodes of {name} have no address")) } else { Ok(all) }
}

/// The mode of a new file under an octal or a symbolic umask. A symbolic one names what is allowed.
pub(super) fn file_mode(umask: &str) -> Option<u32> {
    let umask = trim(umask);
    if umask.ends_with(|c: char| c.is_ascii_digit()) {
        let mask = u32::from_str_radix(umask, 8).ok().filter(|mask| *mask <= 0o777)?;
        return (umask.trim_start_matches('+').len() >= 3).then_some(0o666 & !mask);
    }
    let mut allowed = None;
    for clause in umask.split(',').map(trim).filter(|clause| !clause.is_empty()) {
        let (who, rights) = clause.split_once(['=', '+', '-'])?;
        let bits = |text: &str, table: &[(char, u32)]| {
            text.chars().try_fold(0, |sum, c| Some(sum | table.iter().find(|it| it.0 == c)?.1))
        };
        let classes = [('u', 0o700), ('g', 0o070), ('o', 0o007), ('a', 0o777)];
        let classes = if who.is_empty() { 0o777 } else { bits(who, &classes)? };
        let rights = bits(rights, &[('r', 0o444), ('w', 0o222), ('x', 0o111)])?;
        // Each clause of a symbolic umask starts from no permissions.
        let granted = if clause.contains('-') { 0 } else { classes & rights };
        allowed = Some((allowed.unwrap_or(0) & !classes) | granted);
    }
    allowed.map(|allowed| 0o666 & allowed)
}
