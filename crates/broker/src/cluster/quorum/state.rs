//! `quorum-state`: the last known leader and its epoch, in Kafka's JSON (version 0 of a static quorum, 1 of a dynamic one).

use std::io;
use std::path::Path;

use weir_protocol::wire::Uuid;
use weir_storage::disk::Disk;

pub(super) const FILE: &str = "quorum-state";
/// A field of the `quorum-state` file that only weir uses. Kafka ignores it, and drops it when it writes the file.
const OBSERVER: &str = "weirObserver";

/// The fields of the `quorum-state` file that matter to a quorum with a single voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct QuorumState {
    /// The epoch of the quorum's last leader.
    pub(super) leader_epoch: i32,
    /// The node id of the last leader.
    pub(super) leader_id: i32,
    /// Whether this node is the only voter that the `quorum-state` file lists. It is also true if the file lists none.
    pub(super) is_alone: bool,
    /// Whether the `quorum-state` file lists this node as a voter. Only a static quorum lists its voters there.
    pub(super) is_voter: bool,
    /// Whether a cluster member wrote the file. The log is then a copy, even if a voter has this node's id.
    pub(super) is_observer: bool,
}

/// Whether the metadata log was written by a controller or a standalone server with `node_id`. `voters` are the voter ids of
/// a dynamic quorum.
pub(super) fn is_voters_log(
    state: Option<QuorumState>,
    mut voters: impl Iterator<Item = i32>,
    node_id: i32,
) -> bool {
    !state.is_some_and(|it| it.is_observer)
        && (state.is_some_and(|it| it.is_voter || it.leader_id == node_id) || voters.any(|id| id == node_id))
}

/// Parses the `quorum-state` file. Returns `None` if it is empty or not in Kafka's format, which is no error because the
/// state can be derived from the log. Input is untrusted.
pub(super) fn parse(bytes: &[u8], node_id: i32) -> Option<QuorumState> {
    let json: serde_json::Value = serde_json::from_slice(bytes).ok()?;
    let number = |name: &str| json.get(name)?.as_i64().and_then(|number| i32::try_from(number).ok());
    let voters = json.get("currentVoters").and_then(|voters| voters.as_array());
    let is_this_node = |voter: &serde_json::Value| {
        voter.get("voterId").and_then(serde_json::Value::as_i64) == Some(i64::from(node_id))
    };
    let is_alone = voters.is_none_or(|voters| voters.iter().all(is_this_node));
    let is_voter = voters.is_some_and(|voters| voters.iter().any(is_this_node));
    let is_observer = json.get(OBSERVER).is_some();
    Some(QuorumState {
        leader_epoch: number("leaderEpoch")?,
        leader_id: number("leaderId")?,
        is_alone,
        is_voter,
        is_observer,
    })
}

/// Writes the `quorum-state` file atomically, so that a crash leaves either the old or the new file.
pub(super) fn write(
    disk: &Disk,
    dir: &Path,
    (node_id, leader_epoch): (i32, i32),
    static_voters: &[i32],
    kraft_version: i16,
    is_observer: bool,
) -> io::Result<()> {
    let voters: Vec<_> = static_voters.iter().map(|id| serde_json::json!({"voterId": id})).collect();
    let mut json = match kraft_version {
        0 => serde_json::json!({
            "clusterId": "", "leaderId": node_id, "leaderEpoch": leader_epoch, "votedId": -1, "appliedOffset": 0,
            "currentVoters": voters, "data_version": 0,
        }),
        _ => serde_json::json!({
            "leaderId": node_id, "leaderEpoch": leader_epoch, "votedId": -1,
            "votedDirectoryId": Uuid::ZERO.to_string(), "data_version": 1,
        }),
    };
    if is_observer {
        json[OBSERVER] = true.into();
    }
    disk.replace(&dir.join(FILE), json.to_string().as_bytes(), true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_written_state_is_read_back_and_a_corrupt_one_is_none() {
        let dir = tempfile::tempdir().unwrap();
        for (kraft_version, is_observer) in [(0, false), (1, false), (0, true), (1, true)] {
            write(&Disk::new(), dir.path(), (7, 3), &[7], kraft_version, is_observer).unwrap();
            let bytes = std::fs::read(dir.path().join(FILE)).unwrap();
            assert_eq!(
                parse(&bytes, 7),
                Some(QuorumState {
                    leader_epoch: 3,
                    leader_id: 7,
                    is_alone: true,
                    is_voter: kraft_version == 0,
                    is_observer
                })
            );
        }
        for corrupt in [&b""[..], b"{", b"[]", b"{\"leaderEpoch\": 99999999999, \"leaderId\": 1}"] {
            assert_eq!(parse(corrupt, 7), None);
        }
    }

    #[test]
    fn a_quorum_of_several_is_seen() {
        let text = br#"{"leaderId":2,"leaderEpoch":5,"currentVoters":[{"voterId":1},{"voterId":2}],"data_version":0}"#;
        assert!(!parse(text, 1).unwrap().is_alone);
    }
}
