//! Whether the ports that weir needs will be free once the Kafka node has stopped. It reads `/proc` and opens no socket.

use std::fs::{read_dir, read_link, read_to_string};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs};

use rustix::process::Pid;
use weir_broker::takeover::{Finding, Report};
use weir_metadata::properties::BrokerConfig;

const ID: &str = "listeners";
/// The state `TCP_LISTEN`, as `/proc/net/tcp` prints it.
const LISTENING: &str = "0A";

/// A listening socket.
struct Socket {
    address: IpAddr,
    port: u16,
    inode: u64,
}

/// Reports the ports that weir needs and that other programs listen on. `holders` are the processes that lock the Kafka
/// node's directories, with `None` for one in another PID namespace.
pub(super) fn check(config: &BrokerConfig, holders: &[Option<Pid>], report: &mut Report) {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| read_to_string(path).unwrap_or_default());
    let sockets: Vec<Socket> = tables.iter().flat_map(|table| table.lines()).filter_map(listening).collect();
    // Ports that the Kafka node itself holds, such as that of a JMX exporter in its JVM, become free when it stops.
    let is_taken = |host: &str, port: u16| {
        let mut others = sockets.iter().filter(|it| it.port == port && overlaps(host, it.address));
        others.any(|it| !holders.iter().flatten().any(|pid| is_in_node(*pid, it.inode)))
    };
    if let Some((host, port)) = config.http_listener().filter(|(host, port)| is_taken(host, *port)) {
        let used = format!("port {port} of http.listener={host}:{port} is in use");
        let remedy = "set http.listener to another address, or to an empty value to disable it";
        if holders.iter().all(|pid| pid.is_some_and(is_visible)) {
            report.blockers.push(Finding::new(ID, format!("{used} by another process; {remedy}")));
        } else {
            report.warnings.push(Finding::new(ID, format!("{used}; unless this node uses it, {remedy}")));
        }
    }
    // A port in use is only a warning here: the check may be reading a copy of the directories while the original node still
    // listens.
    if holders.iter().all(|pid| pid.is_some_and(is_visible)) {
        for listener in config.listeners().bind.iter().filter(|it| is_taken(&it.host, it.port)) {
            let text = format!(
                "the port of {listener} is in use by another process; it must be free when weir starts"
            );
            report.warnings.push(Finding::new(ID, text));
        }
    }
}

/// Parses a line of `/proc/net/tcp` or `tcp6`, whose addresses are 32-bit words in the machine's byte order.
fn listening(line: &str) -> Option<Socket> {
    let columns: Vec<&str> = line.split_whitespace().collect();
    let [_, local, _, LISTENING, _, _, _, _, _, inode, ..] = columns[..] else { return None };
    let (digits, port) = local.split_once(':')?;
    let word = |index: usize| u32::from_str_radix(digits.get(8 * index..8 * index + 8)?, 16).ok();
    let bytes: Vec<u8> = (0..4).map_while(word).flat_map(u32::to_ne_bytes).collect();
    let address = <[u8; 4]>::try_from(&bytes[..])
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from));
    let (port, inode) = (u16::from_str_radix(port, 16).ok()?, inode.parse().ok()?);
    Some(Socket { address: address.ok()?.to_canonical(), port, inode })
}

/// Whether a listener on `host` cannot share a port with one on `other`.
fn overlaps(host: &str, other: IpAddr) -> bool {
    let own = match host {
        "" => Some(Ipv6Addr::UNSPECIFIED.into()),
        "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
        _ => (host, 0).to_socket_addrs().into_iter().flatten().map(|it| it.ip()).min_by_key(IpAddr::is_ipv6),
    };
    let covers = |wide: IpAddr, narrow: IpAddr| wide.is_unspecified() && (wide.is_ipv6() || narrow.is_ipv4());
    own.is_some_and(|own| own == other || covers(own, other) || covers(other, own))
}

/// Whether the current user may see the sockets of process `pid`, and that process is in the same network namespace as this
/// one.
fn is_visible(pid: Pid) -> bool {
    let own = read_link("/proc/self/ns/net").ok();
    read_link(format!("/proc/{}/ns/net", pid.as_raw_nonzero())).is_ok_and(|theirs| Some(theirs) == own)
}

/// Whether the socket is held open by the process that locks the node's directory, or by a weir process that is its parent.
/// On a combined node, weir passes that lock to its controller.
fn is_in_node(holder: Pid, inode: u64) -> bool {
    let (holder, socket) = (holder.as_raw_nonzero().to_string(), format!("socket:[{inode}]"));
    let status = read_to_string(format!("/proc/{holder}/status")).unwrap_or_default();
    let is_weir =
        |pid: &&str| read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.starts_with("weir"));
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:")).map(str::trim).filter(is_weir);
    let processes = parent.into_iter().chain([holder.as_str()]);
    let mut descriptors = processes.flat_map(|pid| read_dir(format!("/proc/{pid}/fd"))).flatten().flatten();
    descriptors.any(|it| read_link(it.path()).is_ok_and(|target| target.as_os_str() == socket.as_str()))
}
