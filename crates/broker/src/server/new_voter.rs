//! Decides when a combined node with empty directories may format them, and so begin to vote.
//!
//! The node may have lost its disk, and with it records that it had helped to commit. With an empty log it would vote for any
//! candidate, also one that lacks those records. So it waits until one of two things shows that its votes can lose nothing:
//!
//! - The quorum's leader reports that a majority has all committed records, without counting this node.
//! - Every other voter is waiting here too, so the cluster is new.
//!
//! No controller runs on a waiting node. It holds the controller's port instead, and exchanges a greeting with the other waiting
//! nodes. Both sides of a greeting store it, so the first node can go on without stranding the others, even if they restart.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use weir_metadata::properties::{BrokerConfig, cluster, keys};
use weir_protocol::messages::{
    DescribeQuorumRequest, DescribeQuorumRequestPartitionData, DescribeQuorumRequestTopicData,
    DescribeQuorumResponsePartitionData, ErrorCode,
};

use super::error::ServerError;
use crate::cluster::member::millis;
use crate::cluster::quorum;
use crate::net::listener::bind;
use crate::net::peer::{Dialer, Endpoint};
use crate::plan::Memory;
use crate::telemetry::progress;

/// A greeting is these bytes, the cluster id, a space and the sender's node id in four bytes.
const GREETING_START: &str = "weir: unformatted voter of ";
const GREETING_TIMEOUT: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const ROUND_PAUSE: Duration = Duration::from_millis(500);
const LOG_EVERY: Duration = Duration::from_secs(10);
/// The start of the name of an empty file, which says that the voter with the id after it was found waiting.
const MET_PREFIX: &str = "weir-unformatted-voter-";

/// What another controller or voter has reported.
enum Report {
    /// It leads a quorum that does not depend on this node.
    Safe,
    /// It leads a quorum of these other voters than this node would begin with.
    OtherVoters(Vec<i32>),
    Inconclusive(String),
}

/// Returns once this node may format its directories for the cluster `cluster_id`.
pub(super) async fn wait_until_safe(
    config: &BrokerConfig,
    cluster_id: &str,
    memory: &Memory,
) -> Result<(), ServerError> {
    let (node_id, voters) = (config.node_id(), cluster::initial_voters(config));
    let voter_ids: Vec<_> = voters.iter().filter_map(|it| it.node_id).collect();
    // A dynamic quorum may have other voters by now, which only its bootstrap servers can lead to.
    let is_other_server = |it: &cluster::ControllerAddress| {
        !voters.iter().any(|voter| (&voter.host, voter.port) == (&it.host, it.port))
    };
    let servers = cluster::controllers(config).into_iter().filter(is_other_server);
    let others: Vec<_> = (voters.iter().cloned().chain(servers))
        .filter(|it| it.node_id != Some(node_id))
        .map(|it| Endpoint { node_id: it.node_id.unwrap_or(-1), host: it.host, port: it.port })
        .collect();
    let dialer = Dialer::controller(config, memory).map_err(ServerError::Cluster)?.named("new-voter");
    let own = config.listeners().controller.iter().find(|it| it.name == dialer.listener_name());
    let Some(own) = own.filter(|_| !others.is_empty()) else { return Ok(()) };
    let host = if own.host == "0.0.0.0" { "" } else { &own.host };
    let listener = bind(host, own.port, config.get(keys::SOCKET_LISTEN_BACKLOG_SIZE)).await;
    let listener = listener.map_err(|error| ServerError::Listener { listener: own.clone(), error })?;
    let limit = millis(config, keys::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS);
    progress::begin_wait("waiting for the other voters", limit);
    let greetings = Greetings::new(config.metadata_log_dir().as_ref(), cluster_id, node_id, voter_ids);
    tokio::select! {
        never = greetings.serve(&listener) => match never {},
        asked = ask_all(&others, &dialer, &greetings, limit) => asked.map_err(ServerError::Cluster),
    }
}

/// Removes the stored greetings of a node that is now formatted. They would be wrong if it lost only its metadata log.
pub(super) fn forget_greetings(config: &BrokerConfig) -> io::Result<()> {
    for entry in std::fs::read_dir(config.metadata_log_dir())? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(MET_PREFIX) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Asks the other controllers until this node may format its directories, for at most `limit`.
async fn ask_all(
    others: &[Endpoint],
    dialer: &Dialer,
    greetings: &Greetings,
    limit: Duration,
) -> Result<(), String> {
    let (began, mut logged) = (Instant::now(), Instant::now());
    loop {
        let reports = join_all(others.iter().map(|other| ask(other, dialer, greetings))).await;
        let mut reasons = Vec::new();
        for (other, report) in others.iter().zip(reports) {
            match report {
                Report::Safe => return Ok(()),
                Report::OtherVoters(ids) => {
                    return Err(format!(
                        "the log directories are not formatted, and {other} leads a quorum of the voters {ids:?}, but this node \
                         would begin one of {:?}: mount its disk, or format it with kafka-storage.sh format \
                         --no-initial-controllers",
                        greetings.voter_ids
                    ));
                }
                Report::Inconclusive(reason) => reasons.push(format!("{other}: {reason}")),
            }
        }
        let reasons = reasons.join("; ");
        if greetings.voter_ids.iter().all(|id| *id == greetings.node_id || greetings.has_met(*id)) {
            return Ok(());
        } else if began.elapsed() >= limit {
            return Err(format!(
                "the log directories of this voter are not formatted, and with an empty metadata log it could help to elect a \
                 controller that lacks committed records ({reasons}): mount its disk, or start the other voters; see \
                 docs/reference/combined-nodes.md, \"A node with empty directories\""
            ));
        } else if logged.elapsed() >= LOG_EVERY {
            tracing::warn!(
                "waiting to format the log directories until the other voters have a quorum, or are all new ({reasons})"
            );
            logged = Instant::now();
        }
        sleep(ROUND_PAUSE).await;
    }
}

async fn ask(other: &Endpoint, dialer: &Dialer, greetings: &Greetings) -> Report {
    let partitions = vec![DescribeQuorumRequestPartitionData::default()];
    let topic = DescribeQuorumRequestTopicData {
        topic_name: quorum::TOPIC.to_owned(),
        partitions,
        ..Default::default()
    };
    let request = DescribeQuorumRequest { topics: vec![topic], ..Default::default() };
    let describe = async { dialer.connect(other).await?.call(&request, REQUEST_TIMEOUT).await };
    let inconclusive = |reason: &str| Report::Inconclusive(reason.to_owned());
    let response = match timeout(REQUEST_TIMEOUT, describe).await {
        Ok(Ok(response)) => response,
        Ok(Err(error)) => {
            // Anything but a waiting node fails the greeting.
            let _ = timeout(GREETING_TIMEOUT, greetings.greet(other)).await;
            return if greetings.has_met(other.node_id) {
                inconclusive("it was empty too")
            } else {
                inconclusive(&error.to_string())
            };
        }
        Err(_) => return inconclusive("it does not respond"),
    };
    let Some(quorum) = response.topics.first().and_then(|topic| topic.partitions.first()) else {
        return inconclusive(&response.error_code.to_string());
    };
    let ids: Vec<_> = quorum.current_voters.iter().map(|it| it.replica_id).collect();
    if quorum.error_code != ErrorCode::NONE {
        inconclusive("it is not the quorum's leader")
    } else if ids.len() != greetings.voter_ids.len() || !ids.iter().all(|id| greetings.voter_ids.contains(id))
    {
        Report::OtherVoters(ids)
    } else if is_committed_without(quorum, greetings.node_id) {
        Report::Safe
    } else {
        inconclusive("it is the leader, but too few of the other voters have caught up")
    }
}

/// Whether a majority of the voters has all committed records, even if `node_id` has none.
fn is_committed_without(quorum: &DescribeQuorumResponsePartitionData, node_id: i32) -> bool {
    let voters = &quorum.current_voters;
    let complete =
        voters.iter().filter(|it| it.replica_id != node_id && it.log_end_offset >= quorum.high_watermark);
    quorum.high_watermark >= 0 && complete.count() > voters.len() / 2
}

/// The greetings between waiting nodes.
struct Greetings {
    start: Vec<u8>,
    node_id: i32,
    voter_ids: Vec<i32>,
    /// The directory that stores the greetings.
    dir: PathBuf,
}

impl Greetings {
    fn new(dir: &Path, cluster_id: &str, node_id: i32, voter_ids: Vec<i32>) -> Self {
        Self {
            start: format!("{GREETING_START}{cluster_id} ").into_bytes(),
            node_id,
            voter_ids,
            dir: dir.to_owned(),
        }
    }

    fn path(&self, node_id: i32) -> PathBuf {
        self.dir.join(format!("{MET_PREFIX}{node_id}"))
    }

    fn has_met(&self, node_id: i32) -> bool {
        self.path(node_id).exists()
    }

    async fn send(&self, stream: &mut TcpStream) -> io::Result<()> {
        stream.write_all(&[&self.start[..], &self.node_id.to_be_bytes()].concat()).await
    }

    /// Reads a greeting. Input is untrusted, and the first wrong byte ends it, because a Kafka request may be shorter.
    async fn receive(&self, stream: &mut TcpStream) -> io::Result<i32> {
        for expected in &self.start {
            if stream.read_u8().await? != *expected {
                return Err(io::ErrorKind::InvalidData.into());
            }
        }
        stream.read_i32().await
    }

    fn remember(&self, node_id: i32) -> io::Result<()> {
        if self.voter_ids.contains(&node_id) { std::fs::write(self.path(node_id), b"") } else { Ok(()) }
    }

    async fn greet(&self, voter: &Endpoint) -> io::Result<()> {
        let mut stream = TcpStream::connect((voter.host.as_str(), voter.port)).await?;
        self.send(&mut stream).await?;
        self.remember(self.receive(&mut stream).await?)
    }

    async fn serve(&self, listener: &TcpListener) -> Infallible {
        loop {
            let Ok((mut stream, _)) = listener.accept().await else {
                sleep(ROUND_PAUSE).await;
                continue;
            };
            let respond = async {
                let node_id = self.receive(&mut stream).await?;
                // Respond first, because this node may stop waiting as soon as it has met the sender.
                self.send(&mut stream).await.and_then(|()| self.remember(node_id))
            };
            // Controllers and brokers connect too, and are turned away.
            let _ = timeout(GREETING_TIMEOUT, respond).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use weir_protocol::messages::DescribeQuorumResponseReplicaState;

    use super::*;

    #[test]
    fn the_leaders_report_counts_only_if_a_majority_of_other_voters_has_the_committed_records() {
        for (ends, high_watermark, expected) in [
            (&[0, 9, 9][..], 9, true),
            (&[9, 9, 8], 9, false),
            (&[-1, 9, 9], -1, false),
            (&[9, 9], 9, false),
            (&[9, 9, 9, 10, -1], 9, true),
        ] {
            let state = |(replica_id, end): (i32, &i64)| DescribeQuorumResponseReplicaState {
                replica_id,
                log_end_offset: *end,
                ..Default::default()
            };
            let current_voters = (0..).zip(ends).map(state).collect();
            let quorum =
                DescribeQuorumResponsePartitionData { current_voters, high_watermark, ..Default::default() };
            assert_eq!(is_committed_without(&quorum, 0), expected, "{ends:?}");
        }
    }

    #[tokio::test]
    async fn both_sides_remember_a_greeting_of_their_own_cluster_across_a_restart() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let voter = Endpoint {
            node_id: 1,
            host: "127.0.0.1".to_owned(),
            port: listener.local_addr().unwrap().port(),
        };
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let start = |(cluster, id): (&str, i32)| {
            Greetings::new(dirs[id as usize - 1].path(), cluster, id, vec![1, 2, 3])
        };
        let [first, second, stranger] = [("a", 1), ("a", 2), ("ab", 3)].map(start);
        let greet = async { (stranger.greet(&voter).await.is_ok(), second.greet(&voter).await.is_ok()) };
        tokio::select! {
            never = first.serve(&listener) => match never {},
            greeted = greet => assert_eq!(greeted, (false, true)),
        }
        let second = start(("a", 2));
        assert_eq!(
            [first.has_met(2), second.has_met(1), first.has_met(3), stranger.has_met(1)],
            [true, true, false, false]
        );
    }
}
